"""The console's activity page in Chromium, with real traffic and with mocked gateways."""

import re

import browser
import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

import cluster

MARKUP = "<img src=x onerror=alert(1)>"
ROUTES = re.compile(r"/admin/v1/(top|activity)/")
FIGURES = "requests errors server_errors bytes_in bytes_out latency_mean_ms latency_p99_ms"
IDLE = dict.fromkeys(FIGURES.split(), 0)
NOTHING = {
    "seconds": 0,
    "gateways": 1,
    "silent": [],
    "rows": [],
    "requests": [],
    "other": IDLE,
    "total": IDLE,
    "error": {"requests": 0, "bytes": 0},
}


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console-activity")
    with cluster.start(folder, "--drives", "1", "--drive-capacity", "256MiB") as server:
        yield server
    cluster.remove(folder)


def request_id(response):
    return response["ResponseMetadata"]["RequestId"]


def request_row(console, response):
    return console.rows("Recent requests").filter(has_text=request_id(response))


def names(console, table):
    return console.rows(table).locator("td:first-child")


def enter(console, label, text):
    console.page.get_by_role("searchbox", name=label, exact=True).fill(text)
    console.page.keyboard.press("Enter")


def test_traffic_is_ranked_and_its_names_are_text_and_links(console, server, s3):
    alice = server.client("s3", server.add_user("alice", "readwrite"))
    bob = server.client("s3", server.add_user("bob", "readonly"))
    for bucket in ("films", "logs"):
        s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket="logs", Key="web/today", Body=b"line")
    for _ in range(30):
        bob.head_object(Bucket="logs", Key="web/today")
    alice.put_object(Bucket="films", Key=f"{MARKUP}/take-1", Body=bytes(4 << 20))
    with pytest.raises(ClientError, match="AccessDenied"):
        bob.put_object(Bucket="logs", Key="web/forged", Body=b"")
    stored = alice.put_object(Bucket="films", Key=MARKUP, Body=b"markup")

    page = console.login()
    console.link("Activity").click()
    page.get_by_label("Window").select_option("5 minutes")
    expect(names(console, "Top users").first).to_have_text("alice")
    expect(names(console, "Top buckets").first).to_have_text("films")
    expect(names(console, "Top prefixes").first).to_have_text(f"films/{MARKUP}/")
    expect(page.get_by_role("region", name="Throughput")).to_contain_text("4 MiB received")
    cells = request_row(console, stored).locator("td")
    expect(cells).to_contain_text(["alice", "PutObject", f"films/{MARKUP}", "200", "6 B", "s"])
    expect(page.locator("main img")).to_have_count(0)
    page.set_viewport_size({"width": 1360, "height": 1300})
    console.screenshot("activity")
    console.button("Switch theme").click()
    console.screenshot("activity-dark")

    page.get_by_label("Rank by").focus()
    page.keyboard.press("ArrowDown")
    expect(names(console, "Top users").first).to_have_text("bob")
    page.reload()
    expect(names(console, "Top buckets").first).to_have_text("logs")
    page.get_by_label("Rank by").select_option("Latency")
    expect(console.rows("Top users").first.locator("td:last-child strong")).to_be_visible()

    request_row(console, stored).get_by_role("link", name=MARKUP).press("Enter")
    expect(page.get_by_role("heading", level=1)).to_contain_text(MARKUP)
    page.go_back()
    console.rows("Top prefixes").get_by_role("link", name=MARKUP).click()
    expect(console.link("take-1")).to_be_visible()
    page.go_back()
    console.rows("Top users").get_by_role("link", name="bob").click()
    expect(names(console, "Users")).to_have_text(["bob"])


def test_requests_are_filtered_and_a_pause_holds_the_page(console, server, s3, bucket):
    carol = server.client("s3", server.add_user("carol", "readonly"))
    stored = s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    read = carol.head_object(Bucket=bucket, Key="a")
    with pytest.raises(ClientError) as refused:
        carol.delete_object(Bucket=bucket, Key="a")
    console.login()
    page, rows = console.open("#/activity", window=300), console.rows("Recent requests")

    enter(console, "Bucket", bucket)
    expect(names(console, "Top buckets")).to_have_text([bucket])
    enter(console, "User", "carol")
    expect(rows).to_contain_text([request_id(refused.value.response), request_id(read)])
    expect(rows).to_have_count(2)
    page.get_by_label("Errors only").press("Space")
    expect(rows).to_have_text([re.compile("DeleteObject.*403.*AccessDenied")])
    enter(console, "User", MARKUP)
    expect(page.get_by_text("No recent request matches")).to_be_visible()
    page.get_by_label("Errors only").uncheck()
    enter(console, "User", "")
    enter(console, "Filter recent requests", request_id(stored))
    expect(rows).to_have_text([re.compile("root.*PutObject")])
    enter(console, "Filter recent requests", "")
    expect(request_row(console, s3.head_bucket(Bucket=bucket))).to_be_visible()

    console.button("Pause").press("Enter")
    expect(page.get_by_role("heading", level=1)).to_contain_text("Paused at")
    expect(console.button("Resume")).to_be_focused()
    late = s3.head_bucket(Bucket=bucket)
    # Longer than the interval between refreshes.
    page.wait_for_timeout(7000)
    expect(request_row(console, late)).to_have_count(0)
    page.keyboard.press("Enter")
    expect(request_row(console, late)).to_be_visible()


def test_a_read_only_operator_sees_no_object_keys(console, server, s3, bucket):
    keys = server.add_user("watcher", "monitor")
    s3.put_object(Bucket=bucket, Key="secret-plans/a", Body=b"a")
    console.login(*keys)
    page = console.open("#/activity", bucket=bucket, window=300)
    expect(names(console, "Top buckets")).to_have_text([bucket])
    for name in ("Top prefixes", "Recent requests"):
        expect(page.get_by_role("region", name=name)).to_contain_text("admin:Write")
    assert "secret-plans" not in page.content()
    console.screenshot("activity-read-only")


def test_a_bucket_user_sees_no_activity(console, server):
    console.login(*server.add_user("reader", "readonly"))
    expect(console.link("Activity")).to_be_disabled()
    page = console.open("#/activity")
    expect(page.get_by_text("Permission denied")).to_have_count(4)


def test_silent_gateways_and_failures_are_reported(chromium, server):
    with browser.visit(chromium, server, color_scheme="dark") as console:
        console.login()
        console.mock(ROUTES, NOTHING | {"silent": ["192.0.2.2:9001", MARKUP]})
        page = console.open("#/activity", by="nonsense", window="-1")
        warning = page.get_by_role("status").filter(has_text="2 gateways did not answer")
        expect(warning).to_contain_text(f"192.0.2.2:9001, {MARKUP}")
        expect(page.get_by_text("No requests in this window")).to_have_count(3)
        expect(page.get_by_text("No requests yet")).to_be_visible()
        expect(page.locator("main")).not_to_contain_text("NaN")
        console.screenshot("activity-empty")

        console.mock(ROUTES, {"error": "the process is starting"}, status=503)
        expect(page.get_by_text("Showing data from")).to_be_visible()
        console.mock(ROUTES, NOTHING)
        expect(page.locator(".banner")).to_have_count(0)
