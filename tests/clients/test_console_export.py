"""The buckets that the console's search offers, and its CSV export, in a real browser."""

import csv
import io
import json

import pytest
from playwright.sync_api import expect
from test_discovery import SMALL

import cluster

KEYS = ["=1+1", "+1", "-1", "@SUM(1)", "\t=1", "007", "1e5", "2026-01-31", "TRUE", " padded "]
KEYS += ['say "hi", twice', "a;=1+1", "one\ntwo", "one\r\n=2", "'quoted", "Café/雪"]
KEYS += [f"plain/{number}" for number in range(10)]


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console-export")
    with cluster.start(folder, *SMALL) as server:
        s3 = server.client("s3")
        for name in ("media", "empty"):
            s3.create_bucket(Bucket=name)
        for key in KEYS:
            s3.put_object(Bucket="media", Key=key, Body=b"abc", ContentType="text/plain;=1+1")
        s3.put_object(Bucket="media", Key="formula", Body=b"abc", ContentType="=1+1")
        s3.put_object(Bucket="media", Key="left out", Body=b"")
        yield server
    cluster.remove(folder)


def test_the_search_offers_the_buckets(console):
    console.login()
    page = console.open("#/search")
    expect(page.locator("datalist option")).to_have_count(2)
    offered = "(input) => [...input.list.options].map((option) => option.value)"
    assert page.get_by_label("Bucket", exact=True).evaluate(offered) == ["empty", "media"]


def test_the_export_has_all_pages_and_its_keys_stay_text(console):
    def shorten(route):
        route.continue_(post_data=json.dumps({"limit": 7} | route.request.post_data_json))

    console.context.route("**/v1/search", shorten)
    console.login()
    page = console.open("#/search", bucket="media", size="1")
    console.button("Next").click()
    with page.expect_download() as download:
        console.button("Export CSV").click()
    assert download.value.suggested_filename == "media.csv"
    text = download.value.path().read_bytes().decode()
    assert text.startswith("\ufeff")
    rows = list(csv.DictReader(io.StringIO(text[1:], newline=""), strict=True))
    types = dict.fromkeys(KEYS, "text/plain") | {"formula": ""}
    assert [(row["object"], row["size"], row["location"], row["type"]) for row in rows] == [
        (f"s3://media/{key}", "3", "local", types[key]) for key in sorted(types)
    ]


def test_a_failed_export_saves_nothing(console):
    console.login()
    page = console.open("#/search", bucket="media")
    expect(console.rows("Results")).to_have_count(20)
    downloads = []
    page.on("download", lambda download: downloads.append(download))
    console.mock("**/v1/search", {"error": "no quorum"}, status=503)
    console.button("Export CSV").click()
    expect(page.get_by_text("No quorum")).to_be_visible()
    assert downloads == []
