"""The console's buckets and object browser, in a real browser."""

import random
import re
import urllib.request
from urllib.parse import parse_qs, urlsplit

import pytest
from playwright.sync_api import expect

import cluster

MARKUP = "<img src=x onerror=alert(1)>"
PART = 16 << 20


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    flags = ("--drives", "1", "--drive-capacity", "256MiB")
    with cluster.start(tmp_path_factory.mktemp("cluster"), *flags) as server:
        yield server


def browse(console, bucket, keys=cluster.ROOT, **query):
    console.login(*keys)
    return console.open("#/objects", bucket=bucket, **query)


def upload(console, files):
    with console.page.expect_file_chooser() as chooser:
        console.button("Upload files").click()
    chooser.value.set_files(files)


def text_file(name, content):
    return {"name": name, "mimeType": "text/plain", "buffer": content}


def download(console, name):
    with console.page.expect_download() as started:
        console.link(name).click()
    return started.value.path().read_bytes()


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def keys_of(s3, bucket):
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def query_of(request):
    return {name: values[0] for name, values in parse_qs(urlsplit(request.url).query).items()}


@pytest.mark.quick
def test_a_bucket_is_created_shows_its_usage_and_is_deleted_only_when_empty(console, s3):
    console.login()
    page = console.open("#/buckets")
    console.button("Create bucket").click()
    console.submit("Create", {"Name": "photos"})
    expect(console.link("photos")).to_be_visible()
    s3.put_object(Bucket="photos", Key="cat", Body=bytes(3072))
    page.reload()
    expect(console.rows("Buckets").filter(has_text="photos")).to_contain_text("3 KiB")
    console.screenshot("buckets")

    console.button("Delete photos").click()
    console.submit("Delete bucket")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("not empty")
    s3.delete_object(Bucket="photos", Key="cat")
    console.submit("Delete bucket")
    expect(console.link("photos")).to_have_count(0)
    assert "photos" not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]


@pytest.mark.quick
def test_small_and_large_files_are_uploaded_and_downloaded(console, s3, bucket, tmp_path):
    files = {"empty": b"", "note.txt": b"hello", "film": random.randbytes(2 * PART + 5)}
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    browse(console, bucket, prefix="in/")
    upload(console, [tmp_path / name for name in files])
    expect(console.rows("Objects")).to_have_count(3)
    for name, content in files.items():
        assert read(s3, bucket, f"in/{name}") == content
        assert download(console, f"Download in/{name}") == content
    assert s3.head_object(Bucket=bucket, Key="in/film")["ETag"].endswith('-3"')
    assert s3.head_object(Bucket=bucket, Key="in/note.txt")["ContentType"] == "text/plain"


def test_a_large_file_is_uploaded_under_a_key_that_xml_forbids(console, s3, bucket, tmp_path):
    content = random.randbytes(2 * PART + 5)
    (tmp_path / "film").write_bytes(content)
    browse(console, bucket, prefix="\x01/")
    upload(console, [tmp_path / "film"])
    expect(console.rows("Objects")).to_have_count(1)
    assert read(s3, bucket, "\x01/film") == content


def test_a_folder_and_dropped_files_are_uploaded_into_a_new_folder(console, s3, bucket, tmp_path):
    (tmp_path / "tree/deep").mkdir(parents=True)
    (tmp_path / "tree/deep/leaf").write_text("leaf")
    console.login()
    page = console.open("#/buckets")
    console.button("Open by name").click()
    console.submit("Open", {"Bucket": bucket})
    console.button("New folder").click()
    console.submit("Open folder", {"Name": "new"})
    expect(page.get_by_role("heading", level=1)).to_have_text("new/")
    with page.expect_file_chooser() as chooser:
        console.button("Upload folder").click()
    chooser.value.set_files(tmp_path / "tree")
    dropped = page.evaluate_handle("new DataTransfer()")
    dropped.evaluate("data => data.items.add(new File(['text'], 'dropped'))")
    page.get_by_label("Search by prefix").dispatch_event("drop", {"dataTransfer": dropped})
    expect(console.rows("Objects")).to_have_count(2)
    assert keys_of(s3, bucket) == ["new/dropped", "new/tree/deep/leaf"]


def test_an_upload_that_fails_on_another_page_is_reported_and_can_be_retried(console, s3, bucket):
    page = browse(console, bucket)
    held = []
    page.route(re.compile("key=note"), lambda route: held.append(route), times=2)
    upload(console, [text_file("note", b"text")])
    console.link("Policies").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Policies")
    for status in (404, 507):
        # Playwright runs route handlers only during one of its own calls.
        cluster.wait_for(lambda: page.title() and held)
        held.pop().fulfill(status=status, json={"error": "the drives are full"})
    expect(page.get_by_role("alert")).to_contain_text("1 upload did not finish")
    page.go_back()
    expect(page.get_by_role("region", name="Uploads")).to_contain_text("The drives are full")
    console.button("Retry note").click()
    expect(console.rows("Objects")).to_have_count(1)
    assert read(s3, bucket, "note") == b"text"


def test_long_listings_of_objects_and_versions_have_pages(console, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in [f"a+ {number:03}" for number in range(101)] + ["a+ 099"] * 20:
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    page = browse(console, bucket)
    console.button("Next").click()
    expect(console.rows("Objects")).to_have_text([re.compile("a\\+ 100")])
    page.get_by_label("Show versions").check()
    expect(console.rows("Objects")).to_have_count(100)
    console.button("Next").click()
    expect(console.rows("Objects")).to_have_count(21)
    console.link("a+ 099").first.click()
    expect(console.rows("Versions")).to_have_count(20)
    console.button("Next").click()
    expect(console.rows("Versions")).to_have_count(1)


def test_an_upload_replaces_an_object_only_after_asking(console, s3, bucket):
    s3.put_object(Bucket=bucket, Key="note", Body=b"old")
    page = browse(console, bucket)
    # The object seems absent at first, as if another client wrote it during the upload.
    page.route(
        re.compile("key=note"),
        lambda route: (
            route.fulfill(status=404) if route.request.method == "HEAD" else route.fallback()
        ),
    )
    upload(console, [text_file("note", b"new")])
    expect(page.get_by_text("An object with this name exists")).to_be_visible()
    assert read(s3, bucket, "note") == b"old"
    console.button("Replace note").click()
    expect(page.get_by_role("dialog")).to_contain_text("Replace 1 object?")
    assert read(s3, bucket, "note") == b"old"
    page.get_by_role("dialog").get_by_role("button", name="Replace").click()
    expect(page.get_by_text("1 file uploaded")).to_be_visible()
    assert read(s3, bucket, "note") == b"new"


def test_retrying_an_upload_never_replaces_an_object(console, s3, bucket):
    s3.put_object(Bucket=bucket, Key="note", Body=b"old")
    page = browse(console, bucket)
    # The check for the name and the first PUT fail, so the second PUT finds the name in use.
    page.route(re.compile("key=note"), lambda route: route.fulfill(status=503), times=2)
    upload(console, [text_file("note", b"new")])
    expect(page.get_by_role("alert")).to_contain_text("an earlier attempt may have stored")
    console.button("Retry note").dblclick(delay=50)
    expect(page.get_by_text("An object with this name exists")).to_be_visible()
    assert read(s3, bucket, "note") == b"old"


def test_an_upload_cannot_be_cancelled_during_its_completion(console, s3, bucket, tmp_path):
    (tmp_path / "film").write_bytes(bytes(PART + 1))
    page = browse(console, bucket)
    held = []
    page.route(re.compile("key=film&uploadId=[^&]*$"), lambda route: held.append(route))
    upload(console, [tmp_path / "film"])
    expect(console.button("Cancel film")).to_be_disabled()
    console.button("Cancel all").click()
    cluster.wait_for(lambda: page.title() and held)
    held.pop().fallback()
    expect(page.get_by_text("1 file uploaded")).to_be_visible()
    assert keys_of(s3, bucket) == ["film"]


def test_a_failed_part_is_retried_and_a_cancelled_upload_leaves_nothing(
    console, s3, bucket, tmp_path
):
    (tmp_path / "film").write_bytes(bytes(PART + 1))
    page = browse(console, bucket)
    # The last part fails once, and its second attempt never gets a response.
    last_part = re.compile("partNumber=2")
    page.route(last_part, lambda route: None)
    page.route(last_part, lambda route: route.fulfill(status=503), times=1)
    with page.expect_response(last_part):
        upload(console, [tmp_path / "film"])
    expect(page.get_by_role("progressbar")).to_have_attribute("aria-valuenow", "99")
    assert len(s3.list_multipart_uploads(Bucket=bucket)["Uploads"]) == 1
    console.screenshot("upload")
    with page.expect_response(lambda response: response.request.method == "DELETE"):
        console.button("Cancel film").click()
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
    assert keys_of(s3, bucket) == []


def test_versions_are_downloaded_restored_and_deleted(console, s3, bucket):
    page = browse(console, bucket)
    console.button("Enable versioning").click()
    console.submit("Enable versioning")
    expect(page.get_by_text("Versioning is enabled.")).to_be_visible()
    key = "a+b ?%41.txt"
    first = s3.put_object(Bucket=bucket, Key=key, Body=b"first")["VersionId"]
    s3.put_object(Bucket=bucket, Key=key, Body=b"second")
    s3.put_object(Bucket=bucket, Key=f"{key}.bak", Body=b"another key")
    s3.delete_object(Bucket=bucket, Key=key)

    page.get_by_label("Show versions").check()
    expect(console.rows("Objects")).to_have_count(4)
    console.screenshot("objects-versions")
    console.link(key).last.click()
    expect(console.rows("Versions")).to_have_count(3)
    assert download(console, "Download") == b"first"
    console.button(f"Restore version {first}").click()
    console.submit("Restore")
    expect(console.rows("Versions")).to_have_count(4)
    assert read(s3, bucket, key) == b"first"
    console.screenshot("object-versions")

    console.button(f"Delete version {first}").click()
    expect(page.get_by_role("dialog")).to_contain_text("permanently")
    console.submit("Delete")
    expect(console.rows("Versions")).to_have_count(3)
    versions = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert len(versions) == 3 and first not in [version["VersionId"] for version in versions]


def test_a_share_link_works_without_a_session(console, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a b+c", Body=b"shared")
    page = browse(console, bucket)
    console.button("Share a b+c").click()
    console.submit("Create link", {"Valid for": "900"})
    url = page.get_by_role("dialog", name="Share link").locator("code").inner_text()
    console.screenshot("share")
    assert url.startswith(console.server.url()) and "X-Amz-Expires=900" in url
    with urllib.request.urlopen(url, timeout=cluster.TIMEOUT) as response:
        assert response.read() == b"shared"


@pytest.mark.quick
def test_markup_in_keys_tags_and_metadata_stays_text(console, s3, bucket):
    key = f"{MARKUP}/{MARKUP}"
    s3.put_object(Bucket=bucket, Key=key, Body=b"x", Metadata={"note": MARKUP}, ContentType=MARKUP)
    page = browse(console, bucket)
    # Tags with markup are not valid in S3, so the response is mocked.
    escaped = MARKUP.replace("<", "&lt;")
    tags = f"<Tagging><Tag><Key>{escaped}</Key><Value>{escaped}</Value></Tag></Tagging>"
    page.route(re.compile("tagging="), lambda route: route.fulfill(body=tags))
    console.link(f"{MARKUP}/").click()
    console.rows("Objects").get_by_role("link", name=MARKUP, exact=True).click()
    expect(page.get_by_role("region", name="Properties").get_by_text(MARKUP)).to_have_count(2)
    expect(page.get_by_role("heading", level=1)).to_have_text(MARKUP)
    expect(console.rows("Tags").get_by_text(MARKUP)).to_have_count(2)
    console.button("Delete").click()
    expect(page.get_by_role("dialog")).to_contain_text(key)
    expect(page.locator("img[src=x]")).to_have_count(0)
    console.submit("Delete")
    expect(page.get_by_text("No objects here")).to_be_visible()
    upload(console, [text_file(MARKUP, b"uploaded")])
    expect(console.rows("Objects")).to_contain_text(MARKUP)
    assert read(s3, bucket, key) == b"uploaded"


@pytest.mark.parametrize(
    "key",
    ["..", "../up", "a//b", "/lead", "100%", "%2F", "a+b", " a  b ", "\x01\r\n", "?#&é\u202e"],
)
def test_any_key_is_reached_downloaded_and_deleted(console, s3, bucket, key):
    for name in (key, "up", "a b", "a/b"):
        s3.put_object(Bucket=bucket, Key=name, Body=name.encode())
    page = browse(console, bucket, search=key)
    expect(console.rows("Objects")).to_have_count(1)
    console.rows("Objects").get_by_role("link").first.click()
    expect(console.rows("Versions")).to_have_count(1)
    assert download(console, "Download") == key.encode()
    console.button("Delete").click()
    console.submit("Delete")
    expect(page).to_have_url(re.compile("#/objects"))
    assert keys_of(s3, bucket) == ["a b", "a/b", "up"]


@pytest.mark.parametrize("kind", ["text/html", "image/svg+xml"])
def test_a_stored_page_is_downloaded_and_never_runs(console, s3, bucket, kind):
    body = b'<svg xmlns="http://www.w3.org/2000/svg"><script>alert(1)</script></svg>'
    s3.put_object(
        Bucket=bucket, Key="page", Body=body, ContentType=kind, ContentDisposition="inline"
    )
    page = browse(console, bucket)
    address = console.link("Download page").get_attribute("href")
    # Unlike a click on the link, a navigation would display the object if the server allowed it.
    with page.expect_download() as started:
        page.evaluate("address => { location.href = address; }", address)
    assert started.value.path().read_bytes() == body
    expect(console.rows("Objects")).to_have_count(1)


def test_tags_are_edited_and_metadata_and_copies_are_shown(console, s3, bucket):
    target = {"Bucket": bucket, "Key": "films/take-1.mov"}
    metadata = {"place": "=?UTF-8?B?WsO8cmljaA==?="}
    s3.put_object(**target, Body=bytes(1 << 20), Metadata=metadata, Tagging="old=1&kept=2")
    console.login()
    page = console.open("#/object", bucket=bucket, key=target["Key"])
    expect(page.get_by_role("region", name="Properties")).to_contain_text("Zürich")
    expect(console.rows("Copies")).to_contain_text(re.compile("local.*stored.*volume"))
    console.button("Add tag").click()
    console.submit("Save", {"Name": "project", "Value": "a b"})
    expect(console.rows("Tags")).to_have_count(3)
    console.screenshot("object")
    console.button("Remove tag old").click()
    console.submit("Remove")
    expect(console.rows("Tags")).to_have_count(2)
    tags = {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(**target)["TagSet"]}
    assert tags == {"kept": "2", "project": "a b"}


def test_a_folder_is_deleted_by_keyboard_after_confirmation(console, s3, bucket):
    keys = ["logs-kept", "logs/1", "logs/deep/2", "media/1", "read\tme.txt"]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    page = browse(console, bucket)
    page.get_by_label("Select logs/").press("Space")
    console.screenshot("objects")
    page.emulate_media(color_scheme="dark")
    console.screenshot("objects-dark")
    console.button("Delete 1").press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("permanently")
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert keys_of(s3, bucket) == keys

    expect(console.button("Delete 1")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_be_visible()
    console.screenshot("delete")
    for key in ("Tab", "Tab", "Enter"):
        page.keyboard.press(key)
    expect(console.rows("Objects")).to_have_count(3)
    assert keys_of(s3, bucket) == ["logs-kept", "media/1", "read\tme.txt"]


@pytest.mark.quick
def test_a_read_only_user_can_download_but_not_change(console, server, s3, bucket):
    s3.put_object(Bucket=bucket, Key="note", Body=b"hello", Tagging="a=1")
    page = browse(console, bucket, server.add_user("reader", "readonly"))
    assert download(console, "Download note") == b"hello"
    for name in ("Upload files", "Upload folder", "Select page", "Enable versioning"):
        expect(console.button(name)).to_be_disabled()
    expect(page.get_by_label("Select note")).to_be_disabled()
    console.link("note").click()
    expect(console.button("Share")).to_be_enabled()
    for name in ("Delete", "Add tag", "Remove tag a", "Delete version null"):
        expect(console.button(name)).to_be_disabled()
    console.screenshot("object-read-only")
    console.open("#/buckets")
    expect(console.button("Create bucket")).to_be_disabled()
    page.get_by_label("Filter buckets").fill(bucket)
    expect(console.button(f"Delete {bucket}")).to_have_attribute("title", re.compile("s3:Delete"))


def test_a_million_objects_are_paged_and_searched_one_request_at_a_time(console, bucket):
    requests = []

    def listing(route):
        query = query_of(route.request)
        requests.append(query)
        prefix = query.get("prefix", "")
        first = int(query.get("continuation-token", prefix.ljust(6, "0")))
        end = int(prefix.ljust(6, "9")) + 1
        last = min(end, first + int(query["max-keys"]))
        entries = "".join(
            f"<Contents><Key>{number:06}</Key><Size>{number}</Size></Contents>"
            for number in range(first, last)
        )
        more = (
            f"<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>"
        )
        route.fulfill(body=f"<Result>{entries}{more if last < end else ''}</Result>")

    console.page.route(re.compile("list-type=2"), listing)
    page = browse(console, bucket)
    expect(console.link("000099")).to_be_visible()
    console.button("Next").press("Enter")
    expect(console.link("000100")).to_be_visible()
    page.keyboard.press("Enter")
    expect(console.link("000200")).to_be_visible()
    console.button("Previous").click()
    expect(console.link("000100")).to_be_visible()
    expect(console.rows("Objects")).to_have_count(100)
    page.get_by_label("Search by prefix").fill("99999")
    expect(console.rows("Objects")).to_have_count(10)
    expect(console.link("999999")).to_be_visible()
    assert len(requests) == 5
