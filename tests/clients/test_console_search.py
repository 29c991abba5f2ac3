"""The console's search page and extraction setting, in a real browser."""

import json
import struct
import zlib

import pytest
from playwright.sync_api import expect

import cluster

MARKUP = "<img src=x onerror=alert(1)>"
AWKWARD = f"it's 100%_done! {MARKUP}.png"
SCRIPT = b'<svg xmlns="http://www.w3.org/2000/svg" onload="alert(1)"/>'
CLIPS = 45


def png(width, height):
    def chunk(kind, data):
        return struct.pack(">I", len(data)) + kind + data + zlib.crc32(kind + data).to_bytes(4)

    header = chunk(b"IHDR", struct.pack(">IIBBBBB", width, height, 8, 0, 0, 0, 0))
    pixels = b"".join(b"\0" + bytes([row % 256]) * width for row in range(height))
    return (
        b"\x89PNG\r\n\x1a\n" + header + chunk(b"IDAT", zlib.compress(pixels)) + chunk(b"IEND", b"")
    )


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console-search")
    with cluster.start(folder, "--drives", "1", "--drive-capacity", "256MiB") as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="media")
        s3.put_object(Bucket="media", Key=AWKWARD, Body=png(320, 200), Tagging="a%20b=it%27s%3D")
        s3.put_object(Bucket="media", Key="private/wide", Body=png(640, 100))
        s3.put_object(Bucket="media", Key="script.png", Body=SCRIPT, ContentType="image/png")
        for number in range(CLIPS):
            tags = f"show={'north' if number % 3 == 0 else 'south'}"
            s3.put_object(
                Bucket="media", Key=f"clips/{number:02}", Body=b"x" * number, Tagging=tags
            )
        server.admin("tier", "add", "COLD", tmp_path_factory.mktemp("tier"))
        yield server
    cluster.remove(folder)


def search(console, fields):
    page = console.open("#/search")
    page.reload()
    for label, value in ({"Bucket": "media"} | fields).items():
        control = page.get_by_label(label, exact=True)
        control.select_option(value) if label in ("Type", "Location") else control.fill(value)
    console.button("Search").click()
    return console.rows("Results")


def found(server, expression):
    lines = server.admin("search", "media", expression, "--json").splitlines()
    return [json.loads(line)["key"] for line in lines]


def test_results_come_in_pages_and_the_address_holds_the_search(console):
    console.login()
    rows = search(console, {"Prefix": "clips/"})
    for first in ("clips/00", "clips/20"):
        expect(rows.first).to_contain_text(first)
        expect(rows).to_have_count(20)
        console.button("Next").click()
    expect(rows).to_have_count(CLIPS - 40)
    expect(console.button("Next")).to_be_disabled()

    fields = {"Tag": "show=north", "Minimum size": "30 B", "Modified since": "2020-01-01"}
    rows = search(console, fields | {"Location": "local", "Expression": "size < 33 OR size = 42"})
    expect(rows.get_by_role("link")).to_have_text(["clips/30", "clips/42"])
    console.page.reload()
    expect(rows.get_by_role("link")).to_have_text(["clips/30", "clips/42"])


def test_the_text_of_a_filter_stays_text(console):
    console.login()
    for fields in (
        {"Key contains": "IT'S 100%_done!"},
        {"Key contains": "%"},
        {"Key contains": MARKUP},
        {"Tag": "a b=it's="},
        {"Tag": "a b"},
    ):
        expect(search(console, fields).get_by_role("link")).to_have_text([AWKWARD])
    for fields in ({"Key contains": "' OR '' = '"}, {"Tag": 'x" IS NULL OR tags."y'}):
        search(console, fields)
        expect(console.page.get_by_text("No matching objects")).to_be_visible()


def test_a_wrong_search_gives_the_cause(console):
    console.login()
    for fields, cause in (
        ({"Expression": "colour = 1"}, "colour"),
        ({"Minimum size": "large"}, "not a size"),
        ({"Bucket": "absent"}, "absent"),
    ):
        search(console, fields)
        expect(console.page.get_by_role("alert")).to_contain_text(cause)


def test_extraction_is_switched_on_and_images_have_previews(console, server):
    console.login()
    page = console.open("#/bucket", bucket="media")
    console.button("Change extraction").click()
    console.submit("Save", {"Extract metadata": True})
    panel = page.get_by_role("region", name="Metadata extraction", exact=True)
    expect(panel).to_contain_text("Not extracted")
    cluster.wait_for(lambda: found(server, "file.type IS NULL") == [])

    rows = search(console, {"Type": "image", "Expression": "image.width > 0"})
    expect(rows).to_have_count(2)
    expect(rows.first).to_contain_text("image/png · 320 × 200")
    expect(rows.first.locator("img")).to_have_js_property("naturalWidth", 320)
    console.screenshot("search")
    rows.first.get_by_role("link").click()
    fields = page.get_by_role("region", name="Extracted fields", exact=True)
    expect(fields).to_contain_text("image.height200")

    rows = search(console, {"Key contains": "script"})
    expect(rows).to_have_count(1)
    expect(rows.locator("img")).to_have_count(0)


def test_the_removal_of_fields_is_shown_while_it_runs(console, server):
    server.client("s3").create_bucket(Bucket="secrets")
    server.admin("bucket", "set", "secrets", "--extract", "on", "--extract-encrypted", "on")
    flags = ("--extract-encrypted", "off", "--json")
    setting = json.loads(server.admin("bucket", "set", "secrets", *flags))
    job = json.loads(server.admin("job", "show", setting["field_removal"], "--json"))
    # The real job ends too soon to be seen.
    console.mock("**/v1/buckets/secrets", setting)
    console.mock(f"**/v1/jobs/{job['id']}", job | {"state": "running", "scanned": 1, "total": 4})
    console.login()
    page = console.open("#/bucket", bucket="secrets")
    panel = page.get_by_role("region", name="Metadata extraction", exact=True)
    expect(panel).to_contain_text("Field removal25%")


def test_a_reader_finds_only_readable_objects(console, server):
    keys = server.add_user("reader", "readonly")
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Version": "2012-10-17", "Statement": deny | {"Resource": "arn:aws:s3:::media/priv*"}}
    server.client("s3").put_bucket_policy(Bucket="media", Policy=json.dumps(policy))
    try:
        console.login(*keys)
        rows = search(console, {"Expression": "key IN ('clips/01', 'private/wide')"})
        expect(rows.get_by_role("link")).to_have_text(["clips/01"])
        expect(console.button("Recall all")).to_have_count(0)
    finally:
        server.client("s3").delete_bucket_policy(Bucket="media")


def test_the_results_are_recalled_from_a_tier(console, server):
    server.admin("tier", "migrate", "media", "--wait")
    console.login()
    rows = search(console, {"Key contains": "done"})
    expect(rows).to_contain_text("Migrated")
    expect(rows.locator("img")).to_have_count(0)
    console.button("Recall all").click()
    expect(console.page.get_by_role("dialog")).to_contain_text("1 object,")
    assert found(server, "location = 'premigrated'") == []
    console.submit("Recall")
    cluster.wait_for(lambda: found(server, "location = 'premigrated'") == [AWKWARD])


def test_a_recall_without_a_filter_leaves_older_versions(console, server):
    s3 = server.client("s3")
    s3.create_bucket(Bucket="versions")
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    for body in (b"old", b"new"):
        s3.put_object(Bucket="versions", Key="clip", Body=body)
    server.admin("tier", "migrate", "versions", "--wait")
    console.login()
    search(console, {"Bucket": "versions"})
    console.button("Recall all").click()
    expect(console.page.get_by_role("dialog")).to_contain_text("The dry run is complete")
    expect(console.page.get_by_role("dialog")).to_contain_text("1 object,")
