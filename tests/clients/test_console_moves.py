"""Migrating, recalling and pinning in the console, in a real browser."""

import json
import random

import pytest
from playwright.sync_api import expect
from test_discovery import SMALL

import cluster

BODY = random.Random(1).randbytes(1 << 20)
KEYS = ("show/a", "show/b", "spare")


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    """A cluster with a folder as one tier, and as the other a cluster that charges 1 for a MiB."""
    folder, remote = (tmp_path_factory.mktemp(name) for name in ("console-moves", "provider"))
    with cluster.start(folder, *SMALL) as server, cluster.start(remote, *SMALL) as provider:
        provider.client("s3").create_bucket(Bucket="cold")
        keys = folder / "keys"
        keys.write_text(":".join(cluster.ROOT))
        flags = ("--endpoint", provider.url(), "--credentials-file", keys)
        server.admin("tier", "add", "CLOUD", "s3://cold", *flags, "--price", "download=1024")
        server.admin("tier", "add", "SHELF", tmp_path_factory.mktemp("tier"))
        yield server
    cluster.remove(folder)
    cluster.remove(remote)


@pytest.fixture
def migrated(server, s3, bucket):
    """Fills the bucket, and returns a function that lists its migrated keys."""
    for key in KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=BODY)

    def keys():
        lines = server.admin("search", bucket, "location = 'migrated'", "--json").splitlines()
        return [json.loads(line)["key"] for line in lines]

    return keys


def dry_run(console):
    dialog = console.page.get_by_role("dialog", name="Dry run")
    expect(dialog).to_contain_text("The dry run is complete")
    return dialog


def test_a_folder_is_migrated_recalled_and_pinned_after_its_bill(console, server, bucket, migrated):
    console.login()
    console.open("#/objects", bucket=bucket, prefix="show/")
    expect(console.rows("Objects")).to_have_count(2)
    console.screenshot("moves-folder")
    console.button("Migrate folder").click()
    console.submit("Dry run", {"Move to": "CLOUD"})
    expect(dry_run(console)).to_contain_text("2 MiB up")
    console.screenshot("moves-bill")
    assert migrated() == []
    console.submit("Migrate")
    cluster.wait_for(lambda: migrated() == ["show/a", "show/b"])

    console.button("Recall folder").click()
    expect(dry_run(console)).to_contain_text("2 MiB downCost2.00 once")
    console.submit("Cancel")
    console.button("Pin folder").click()
    expect(dry_run(console)).to_contain_text("2 MiB downCost2.00 once")
    assert migrated() == ["show/a", "show/b"]
    console.submit("Pin")
    cluster.wait_for(lambda: migrated() == [])
    assert (
        json.loads(server.admin("object", "where", f"{bucket}/show/a", "--json"))["pin"] == "show/"
    )


def test_results_are_migrated_and_one_is_pinned(console, bucket, migrated):
    console.login()
    console.open("#/search", bucket=bucket, expression="key <> 'show/b'")
    expect(console.button("Pin all")).to_be_disabled()
    console.button("Migrate all").click()
    console.submit("Dry run", {"Move to": "SHELF"})
    expect(dry_run(console)).to_contain_text("2 objects, 2 MiBCostNo charges")
    console.submit("Migrate")
    cluster.wait_for(lambda: migrated() == ["show/a", "spare"])
    console.button("Pin spare").click()
    console.submit("Pin")
    cluster.wait_for(lambda: migrated() == ["show/a"])


def test_nothing_is_confirmed_without_a_complete_bill(console, bucket):
    job = {"id": "1", "state": "running", "scanned": 1, "objects": 1, "bytes": 1, "notes": []}
    for pattern in ("**/v1/tier-moves", "**/v1/jobs/1"):
        console.mock(pattern, lambda _: job)
    console.login()
    dialog = console.open("#/objects", bucket=bucket).get_by_role("dialog")
    console.button("Recall bucket").click()
    for state, text in (("running", "Still counting"), ("failed", "is incomplete")):
        job["state"] = state
        expect(dialog).to_contain_text(text)
        expect(dialog).not_to_contain_text("Cost")
        expect(console.button("Recall")).to_be_disabled()
