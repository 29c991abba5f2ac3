"""Closing a dialog of the console stops its work and says how far it got, in a real browser."""

import json
import re

import pytest
from playwright.sync_api import expect
from test_console_objects import PART, browse, keys_of, text_file, upload

import cluster

KEYS = [f"logs/{number:02}" for number in range(20)]
CLOSERS = {
    "cancel": lambda console: console.submit("Cancel"),
    "escape": lambda console: console.page.keyboard.press("Escape"),
    "close": lambda console: console.button("Close").click(),
    "back": lambda console: console.page.go_back(),
    "address": lambda console: console.open("#/policies"),
}


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    flags = ("--drives", "1", "--drive-capacity", "256MiB")
    with cluster.start(tmp_path_factory.mktemp("cluster"), *flags) as server:
        yield server


class Gate:
    """Lets `skip` matching requests pass, and holds the later ones until `open` is called."""

    def __init__(self, page, method, pattern, skip=0):
        self.page = page
        self.method = method
        self.skip = skip
        self.seen = 0
        self.held = []
        self.is_open = False
        page.route(re.compile(pattern), self._arrive)

    def wait(self, count=1):
        # Playwright runs route handlers only during one of its own calls.
        cluster.wait_for(lambda: self.page.title() and len(self.held) == count)

    def open(self):
        self.is_open = True
        while self.held:
            self.held.pop().fallback()

    def _arrive(self, route):
        if route.request.method != self.method:
            return route.fallback()
        self.seen += 1
        if self.is_open or self.seen <= self.skip:
            return route.fallback()
        self.held.append(route)


def notices(console):
    return console.page.locator(".toast")


def close(console, how="cancel"):
    CLOSERS[how](console)
    expect(console.page.get_by_role("dialog")).to_have_count(0)


def shown(server, *command):
    return json.loads(server.admin(*command, "--json"))


def start_folder_delete(console, s3, bucket):
    """Returns once 4 of KEYS are deleted, and the gate holds the requests for 4 more."""
    for key in KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    page = browse(console, bucket)
    # The folder takes several listings, as a large one does.
    page.route(
        re.compile("max-keys=1000"),
        lambda route: route.fallback(url=route.request.url.replace("keys=1000", "keys=12")),
    )
    gate = Gate(page, "DELETE", "key=logs", skip=4)
    page.get_by_label("Select logs/").check()
    console.button("Delete 1").click()
    console.submit("Delete")
    gate.wait(4)
    return gate


@pytest.mark.parametrize(
    "how", [pytest.param("cancel", marks=pytest.mark.quick), "escape", "close", "back", "address"]
)
def test_closing_the_dialog_stops_the_delete_of_a_folder(console, s3, bucket, how):
    gate = start_folder_delete(console, s3, bucket)
    close(console, how)
    s3.put_object(Bucket=bucket, Key="logs/later", Body=b"x")
    gate.open()
    expect(notices(console)).to_contain_text(["Deleted"])
    assert keys_of(s3, bucket) == [*KEYS[8:], "logs/later"]
    expect(notices(console)).to_have_text(["Stopped. Deleted 8 items."])
    assert gate.seen == 8


def test_a_stopped_delete_counts_every_response_although_one_fails(console, s3, bucket):
    gate = start_folder_delete(console, s3, bucket)
    close(console)
    gate.held.pop().fulfill(status=503, json={"error": "no quorum"})
    expect(notices(console)).to_have_text(["Stopping: waiting for the request in flight."])
    gate.open()
    expect(notices(console)).to_have_text(["Stopped. Deleted 7 items. No quorum"])
    assert len(keys_of(s3, bucket)) == len(KEYS) - 7


def test_signing_out_in_another_tab_stops_a_delete(console, s3, bucket):
    gate = start_folder_delete(console, s3, bucket)
    other = console.context.new_page()
    other.goto(console.url)
    other.get_by_role("button", name="Sign out").click()
    expect(other.get_by_label("Access key")).to_be_visible()
    gate.open()
    expect(console.page.get_by_text("Your session has ended.")).to_be_visible()
    expect(notices(console)).to_contain_text(["Stopped. Deleted 4 items."])
    assert keys_of(s3, bucket) == KEYS[4:]
    assert gate.seen == 8


def test_closing_the_dialog_stops_the_delete_of_versions(console, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for _ in range(10):
        s3.put_object(Bucket=bucket, Key="note", Body=b"x")
    page = browse(console, bucket, versions="on")
    gate = Gate(page, "DELETE", "versionId=")
    console.button("Select page").click()
    console.button("Delete 10").click()
    console.submit("Delete")
    gate.wait(4)
    close(console)
    gate.open()
    expect(notices(console)).to_contain_text(["Deleted"])
    assert len(s3.list_object_versions(Bucket=bucket).get("Versions", [])) == 6
    expect(notices(console)).to_have_text(["Stopped. Deleted 4 items."])
    expect(console.rows("Objects")).to_have_count(6)


def test_a_restore_that_was_sent_is_reported_as_done(console, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    first = s3.put_object(Bucket=bucket, Key="note", Body=b"first")["VersionId"]
    s3.put_object(Bucket=bucket, Key="note", Body=b"second")
    console.login()
    page = console.open("#/object", bucket=bucket, key="note")
    gate = Gate(page, "PUT", "key=note")
    console.button(f"Restore version {first}").click()
    console.submit("Restore")
    gate.wait()
    close(console)
    gate.open()
    expect(notices(console)).to_contain_text(["Too late to stop. The request was carried out."])
    expect(console.rows("Versions")).to_have_count(3)


@pytest.mark.parametrize(
    ("route", "subresource", "opener", "submit", "fields"),
    [
        ("#/object", "tagging", "Add tag", "Save", {"Name": "a"}),
        ("#/bucket", "publicAccessBlock", "Edit public access block", "Save", {}),
        ("#/bucket", "lifecycle", "Remove rule old", "Remove", {}),
    ],
)
def test_a_form_that_is_closed_while_it_reads_writes_nothing(
    console, s3, bucket, route, subresource, opener, submit, fields
):
    s3.put_object(Bucket=bucket, Key="note", Body=b"x")
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [rule]})
    console.login()
    page = console.open(route, bucket=bucket, key="note")
    console.button(opener).click()
    expect(page.get_by_role("dialog")).to_be_visible()
    methods = []
    page.on("request", lambda request: methods.append(request.method))
    gate = Gate(page, "GET", f"{subresource}=")
    console.submit(submit, fields)
    gate.wait()
    close(console)
    gate.open()
    expect(notices(console)).to_have_text(["Stopped. Nothing was changed."])
    assert not {"PUT", "DELETE"} & set(methods)


def test_closing_the_dialog_stops_the_attachment_of_policies(console, server):
    server.add_user("ann")
    console.login()
    page = console.open("#/users")
    gate = Gate(page, "POST", "/attach$")
    console.button("Policies of user ann").click()
    console.submit("Save", {"monitor": True, "readonly": True})
    gate.wait()
    close(console)
    gate.open()
    expect(notices(console)).to_have_text(["Stopped. Made 1 of 2 changes (attached monitor)."])
    assert shown(server, "user", "show", "ann")["policies"] == ["monitor"]


def test_a_user_whose_dialog_is_closed_gets_no_policy_but_the_key_is_shown(console, server):
    console.login()
    page = console.open("#/users")
    gate = Gate(page, "POST", "/v1/users$")
    console.button("Add user").click()
    console.submit("Add", {"Name": "bob", "Policy": "readonly"})
    gate.wait()
    close(console)
    gate.open()
    expect(notices(console)).to_have_text(["Stopped. Added the user bob without a policy."])
    expect(page.get_by_role("dialog", name="New key for bob")).to_be_visible()
    assert shown(server, "user", "show", "bob")["policies"] == []


def test_a_dry_run_whose_form_is_closed_is_cancelled_and_not_shown(console, bucket):
    console.login()
    page = console.open("#/bucket", bucket=bucket)
    gate = Gate(page, "POST", "/rollback$")
    console.mock("**/v1/jobs/7/cancel", {})
    console.button("Roll back").click()
    page.get_by_label("Time (").fill("2020-01-01T00:00:01")
    console.submit("Dry run")
    gate.wait()
    close(console)
    job = {"id": "7", "state": "running", "scanned": 0, "objects": 0, "bytes": 0, "notes": []}
    with page.expect_request("**/v1/jobs/7/cancel"):
        gate.held.pop().fulfill(json=job)
    expect(notices(console)).to_have_text(["Stopped. Nothing was changed."])
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_leaving_a_form_and_its_dry_run_gives_one_notice(console, bucket):
    console.login()
    page = console.open("#/bucket", bucket=bucket)
    gate = Gate(page, "POST", "/estimate$")
    console.button("Change class").click()
    console.submit("Dry run")
    gate.wait()
    with page.expect_event("requestfailed", lambda request: request.url.endswith("/estimate")):
        close(console, "back")
    expect(notices(console)).to_have_text(["Stopped. Nothing was changed."])


def test_closing_the_dialog_stops_an_export(console, s3, bucket):
    s3.put_object(Bucket=bucket, Key="note", Body=b"x")
    console.login()
    page = console.open("#/search", bucket=bucket)
    expect(console.rows("Results")).to_have_count(1)
    downloads = []
    page.on("download", lambda download: downloads.append(download))
    gate = Gate(page, "POST", "/v1/search$")
    console.button("Export CSV").click()
    gate.wait()
    close(console)
    gate.open()
    expect(notices(console)).to_have_text(["Stopped. No file was saved."])
    assert (gate.seen, downloads) == (1, [])


def start_uploads(console, bucket):
    """Returns once 1 of 6 files is stored, and the gate holds the PUTs of 2 more."""
    gate = Gate(browse(console, bucket), "PUT", "key=file", skip=1)
    upload(console, [text_file(f"file{number}", b"x") for number in range(6)])
    gate.wait(2)
    return gate


def test_cancelled_uploads_are_counted_once_those_in_flight_have_ended(console, s3, bucket):
    gate = start_uploads(console, bucket)
    console.button("Cancel all").click()
    gate.open()
    expect(notices(console)).to_have_text(["Stopped. Uploaded 3 of 6 files."])
    assert keys_of(s3, bucket) == ["file0", "file1", "file2"]
    expect(console.rows("Objects")).to_have_count(3)


def test_a_cancelled_upload_is_broken_off_while_data_remains(console, s3, bucket, tmp_path):
    (tmp_path / "film").write_bytes(bytes(PART))
    s3.put_object(Bucket=bucket, Key="film", Body=b"old")
    page = browse(console, bucket)
    network = console.context.new_cdp_session(page)
    network.send("Network.enable")
    slow = {"offline": False, "latency": 0, "downloadThroughput": -1, "uploadThroughput": 200_000}
    network.send("Network.emulateNetworkConditions", slow)
    upload(console, [tmp_path / "film"])
    console.button("Replace film").click()
    console.submit("Replace")
    expect(page.get_by_role("progressbar")).to_have_attribute("aria-valuenow", re.compile("[1-9]"))
    console.button("Cancel all").click()
    expect(notices(console)).to_have_text(["Stopped. Uploaded 0 of 1 file."])
    assert s3.head_object(Bucket=bucket, Key="film")["ContentLength"] == len(b"old")


def test_signing_out_stops_uploads_although_a_request_hangs(console, s3, bucket):
    gate = start_uploads(console, bucket)
    console.button("Sign out").click()
    expect(console.page.get_by_label("Access key")).to_be_visible()
    gate.open()
    expect(notices(console)).to_have_text(["Stopped. Uploaded 1 of 6 files."])
    assert (gate.seen, len(keys_of(s3, bucket))) == (3, 1)


def test_signing_out_leaves_no_multipart_upload(console, s3, bucket, tmp_path):
    (tmp_path / "film").write_bytes(bytes(PART + 1))
    gate = Gate(browse(console, bucket), "PUT", "partNumber=")
    upload(console, [tmp_path / "film"])
    gate.wait(2)
    console.button("Sign out").click()
    expect(console.page.get_by_label("Access key")).to_be_visible()
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
    expect(notices(console)).to_have_text(["Stopped. Uploaded 0 of 1 file."])
