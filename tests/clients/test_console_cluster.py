"""The console's login and cluster pages in Chromium, with a real cluster and with a mocked one."""

import json
import os
import re
import time

import browser
import pytest
from playwright.sync_api import expect

import cluster

MARKUP = "<img src=x onerror=alert(1)>"
TIB = 1 << 40


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console-cluster")
    with cluster.start(folder, "--drives", "2", "--drive-capacity", "256MiB") as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="data")
        for number in range(8):
            s3.put_object(Bucket="data", Key=str(number), Body=os.urandom(1 << 20))
        yield server
    cluster.remove(folder)


def query(server, *command):
    return json.loads(server.admin(*command, "--json"))


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def bay(page, drive):
    return page.locator(f'.bay[data-key="{drive["id"]}"]')


def details(page):
    return page.get_by_role("complementary", name="Details")


@pytest.mark.quick
def test_login_survives_a_reload_and_ends_with_signing_out(console):
    page = console.open("")
    page.get_by_label("Access key").fill(cluster.ROOT[0])
    page.get_by_label("Secret key").fill("not-the-password")
    button(page, "Sign in").click()
    expect(page.get_by_role("alert")).to_be_visible()
    console.screenshot("login")

    console.login()
    expect(page.get_by_role("heading", level=1)).to_have_text("Overview Healthy")
    page.reload()
    expect(page.get_by_role("region", name="Healthy drives")).to_contain_text("enclosures up")
    expect(page.get_by_role("region", name="May lose")).to_contain_text("2 drives or 2 enclosures")
    expect(page.get_by_role("img", name="Throughput over time")).to_be_visible()
    console.screenshot("overview")

    button(page, "Sign out").click()
    expect(page.get_by_label("Access key")).to_be_focused()
    page.reload()
    expect(page.get_by_label("Access key")).to_be_visible()


def test_an_ended_session_returns_to_the_login_page(console):
    page = console.login()
    console.context.clear_cookies()
    expect(page.get_by_text("Your session has ended.")).to_be_visible()


def test_the_theme_follows_the_system_until_it_is_switched(chromium, server):
    with browser.visit(chromium, server, color_scheme="dark") as console:
        page = console.login()
        expect(page.locator("body")).to_have_css("background-color", "rgb(14, 17, 22)")
        button(page, "Switch theme").click()
        page.reload()
        expect(page.locator("body")).to_have_css("background-color", "rgb(245, 246, 248)")


def test_growth_and_drain_show_their_plan_first(console, server):
    before = len(query(server, "enclosure", "list"))
    console.login()
    page = console.open("#/growth")
    button(page, "Plan growth").click()
    page.get_by_label("Capacity of each drive").fill("large")
    button(page, "Show plan").click()
    expect(page.get_by_role("alert")).to_contain_text('"large" is not a capacity')
    page.get_by_label("Capacity of each drive").fill("256MiB")
    button(page, "Show plan").click()
    expect(page.get_by_role("table", name="Plan")).to_contain_text("Durability")
    rows = console.rows("Plan")
    expect(rows.nth(0)).to_have_text(re.compile(r"Usable space[\d.]+ GiB[\d.]+ GiB"))
    expect(rows.nth(1)).to_have_text("May lose" + "2 drives or 2 enclosures" * 2)
    console.screenshot("growth-plan")
    assert len(query(server, "enclosure", "list")) == before

    button(page, "Add enclosure").click()
    added = before + 1
    expect(page.get_by_role("link", name=f"Enclosure {added}")).to_be_visible()
    expect(page.get_by_role("dialog")).to_have_count(0)
    assert len(query(server, "enclosure", "list")) == added

    page.get_by_label(f"Select enclosure {added}").check()
    button(page, "Plan drain").click()
    expect(page.get_by_role("dialog", name=f"Drain enclosure {added}")).to_be_visible()
    assert query(server, "rebalance", "status")["drains"] == []
    button(page, "Start drain").click()
    drains = page.get_by_role("region", name="Drains")
    expect(drains).to_contain_text(f"Enclosure {added}")
    console.screenshot("growth")
    assert [one["enclosure"] for one in query(server, "rebalance", "status")["drains"]] == [added]
    button(drains, "Cancel drain").click()
    expect(drains).to_have_count(0)


@pytest.mark.quick
def test_a_lost_drive_appears_on_the_map_and_is_rebuilt(console, server):
    console.login()
    page = console.open("#/chains")
    cluster.wait_for(lambda: query(server, "status")["space"]["used"] >= 8 << 20)
    drive = max(query(server, "drive", "list"), key=lambda one: one["space"]["used"])
    lost = bay(page, drive)
    lost.click()
    expect(details(page)).to_contain_text(drive["id"])
    expect(lost).to_have_attribute("data-mark", "")

    folder = server.folder / f"data/enclosures/{drive['enclosure']}/drives/{drive['slot']}"
    folder.rename(server.folder / "lost-drive")
    expect(lost).to_have_attribute("data-mark", "×")
    expect(page.get_by_role("heading", level=1)).to_have_text("Chain map Unhealthy")
    expect(lost).to_be_focused()
    console.screenshot("chain-map-loss")

    button(page, "Plan rebuild").click()
    button(page, "Fail the drive").click()
    expect(details(page)).to_contain_text("Replaced")
    console.open("#/jobs")
    cluster.wait_for(lambda: query(server, "rebalance", "status")["rebuilt_bytes_total"] > 0)
    volumes = page.get_by_role("region", name="Volumes")
    expect(volumes).to_contain_text(re.compile(r"Degraded0No redundancy0"), timeout=240_000)

    console.open("#/chains", select=drive["id"])
    button(page, "Remove").click()
    button(page.get_by_role("dialog"), "Remove").click()
    expect(lost).to_have_count(0)
    assert drive["id"] not in [one["id"] for one in query(server, "drive", "list")]


def test_maintenance_and_the_pause_of_moves_can_be_switched(console, server):
    console.login()
    page = console.open("#/chains", select=2)
    button(page, "Maintenance").click()
    button(page, "Start maintenance").click()
    expect(page.locator(".plate", has_text="Enclosure 2")).to_contain_text("Maintenance")
    button(page, "End maintenance").click()
    expect(page.locator(".plate", has_text="Enclosure 2")).to_contain_text("Up")

    console.open("#/jobs")
    button(page, "Pause moves").click()
    expect(page.get_by_text("Moves are paused")).to_be_visible()
    assert query(server, "rebalance", "status")["paused"]
    button(page, "Resume moves").click()
    expect(page.get_by_text("Moves are paused")).to_have_count(0)


def test_a_read_only_user_sees_plans_but_cannot_apply_them(console, server):
    page = console.login(*server.add_user("observer", "monitor"))
    expect(page.get_by_text("Read-only operator")).to_be_visible()

    console.open("#/chains", select=1)
    expect(button(page, "Maintenance")).to_be_disabled()
    button(page, "Plan drain").click()
    expect(page.get_by_role("table", name="Plan")).to_be_visible()
    expect(button(page, "Start drain")).to_be_disabled()
    console.open("#/growth")
    button(page, "Plan growth").click()
    button(page, "Show plan").click()
    expect(button(page, "Add enclosure")).to_be_disabled()
    console.open("#/jobs")
    expect(button(page, "Pause moves")).to_be_disabled()


def test_a_user_without_admin_rights_starts_at_the_buckets(console, server):
    page = console.login(*server.add_user("tenant"))
    expect(page).to_have_url(re.compile("#/buckets$"))
    expect(page.get_by_role("link", name="Chain map")).to_be_disabled()
    console.open("#/chains")
    expect(page.get_by_role("alert")).to_contain_text("Cannot load this data")


def mock_cluster(console, chains, length):
    """Mocks enclosures of 24 drives, cabled in descending order. Returns the mutable responses."""
    status = query(console.server, "status")
    moves = query(console.server, "rebalance", "status") | {"drains": [], "under_way": []}
    space = {"used": 3 * TIB, "free": 5 * TIB, "usable": 3 * TIB, "reclaimable": 0}
    ids = range(1, chains * length + 1)
    status["chains"] = [
        {"id": chain + 1, "closed": False, "enclosures": list(ids[chain::chains])[::-1]}
        for chain in range(chains)
    ]
    enclosure = status["enclosures"][0] | {"drives": 24, "capacity": 192 * TIB, "space": space}
    status["enclosures"] = [
        enclosure | {"id": one, "chain": (one - 1) % chains + 1, "host": f"shelf-{one}"}
        for one in ids
    ]
    status["drives"] |= {"total": 24 * len(ids), "by_state": {"healthy": 24 * len(ids)}}
    drive = query(console.server, "drive", "list")[0]
    drive |= {"state": "healthy", "reason": "", "present": True, "space": space}
    drives = [
        drive | {"id": f"{one:04x}{slot:04x}-0000", "enclosure": one, "slot": slot}
        for one in ids
        for slot in range(24)
    ]
    for name, response in {"status": status, "drives": drives, "moves": moves}.items():
        console.mock(f"**/admin/v1/{name}", response)
    return status, drives, moves


def test_the_overview_shows_the_default_class_stranded_space_and_a_suggestion(console):
    status, _, _ = mock_cluster(console, chains=1, length=2)
    (standard,) = status["classes"]
    status["classes"] = [
        standard | {"default": False},
        standard | {"name": "WIDE", "profile": "12+4"},
    ]
    status["survives"] = {"drives": 4, "enclosures": 1, "chain_cut": True}
    status["stranded"] = {"bytes": 2 * TIB, "enclosures": [1, 2], "remedy": f"add {MARKUP}"}
    command = "enfilade class widen --profile 20+4"
    suggestion = {"class": "WIDE", "profile": "20+4", "saved_bytes": 0, "commands": [command]}
    suggestion |= {"usable_bytes_before": 9 * TIB, "usable_bytes_after": 10 * TIB}
    status["class_suggestions"] = [suggestion]
    page = console.login()
    expect(page.get_by_text("erasure code 12+4")).to_be_visible()
    tolerance = page.get_by_role("region", name="May lose")
    expect(tolerance).to_contain_text("4 drives or 1 enclosureOr any one cut chain")
    stranded = page.get_by_role("status").filter(has_text="Stranded")
    expect(stranded).to_contain_text(
        f"2 TiB of free space in enclosures 1, 2 cannot be written. Add {MARKUP}."
    )
    advice = page.get_by_role("region", name="A wider class would save space in WIDE")
    expect(advice).to_contain_text("from 9 TiB to 10 TiB, with at least the same tolerance")
    expect(advice).to_contain_text(command)
    console.screenshot("overview-stranded")

    # An older server omits these fields.
    for field in ("survives", "stranded", "classes", "class_suggestions"):
        del status[field]
    expect(page.get_by_role("region", name="Drive losses tolerated")).to_be_visible()
    expect(page.get_by_text("erasure code 4+2")).to_be_visible()
    expect(stranded.or_(advice)).to_have_count(0)


def test_200_enclosures_can_be_searched_and_walked_by_keyboard(console):
    status, drives, _ = mock_cluster(console, chains=20, length=10)
    console.login()
    page = console.open("#/chains")
    expect(page.locator("button.bay")).to_have_count(4800)
    first_chain = page.locator(".chain").first.locator(".plate strong")
    expect(first_chain).to_have_text([f"Enclosure {one}" for one in range(181, 0, -20)])

    page.get_by_label("Only problems").focus()
    for key in ["Tab", "ArrowDown", "ArrowRight", "ArrowRight", "Enter"]:
        page.keyboard.press(key)
    expect(details(page)).to_contain_text("Enclosure 161, drive 00a10001")
    drive = drives[160 * 24 + 1]
    drive |= {"state": "failing", "reason": MARKUP}
    status["enclosures"][160]["host"] = MARKUP
    expect(details(page).get_by_text(MARKUP)).to_have_count(2)
    expect(bay(page, drive)).to_be_focused()
    console.screenshot("chain-map-200")
    page.keyboard.press("Tab")
    expect(page.locator('button[aria-label="Close the details"]')).to_be_focused()
    page.keyboard.press("Escape")
    expect(bay(page, drive)).to_be_focused()

    page.get_by_label("Only problems").check()
    expect(page.locator(".plate strong")).to_have_text(["Enclosure 161"])
    page.get_by_label("Only problems").uncheck()
    page.get_by_label("Search the map").fill("shelf-200")
    expect(page.locator(".plate strong")).to_have_text(["Enclosure 200"])

    console.open("#/growth")
    expect(page.get_by_text("1–25 of 200")).to_be_visible()
    page.get_by_label("Filter enclosures").press_sequentially("shelf-77")
    expect(page.locator("tbody tr")).to_have_count(1)


def test_a_failed_refresh_keeps_the_map_and_marks_it_as_stale(console):
    status, _, _ = mock_cluster(console, chains=1, length=2)
    console.login()
    page = console.open("#/chains")
    expect(page.locator("button.bay")).to_have_count(48)
    finding = {"severity": "failure", "problem": "the root group has no leader"}
    status |= {"metadata": False, "findings": [finding]}
    stale = page.get_by_role("status").filter(has_text="Showing data from")
    expect(stale).to_contain_text("The root group has no leader")
    expect(page.locator("button.bay")).to_have_count(48)
    expect(page.get_by_role("heading", level=1).get_by_text("Healthy")).to_be_hidden()
    console.screenshot("chain-map-stale")
    status["metadata"] = True
    expect(stale).to_have_count(0)


def test_growth_of_a_deployed_cluster_shows_the_join_command(console):
    mock_cluster(console, chains=1, length=3)
    console.mock("**/admin/v1/token/join", {"token": "enfj1_abc", "expires_ms": 4e12})
    console.login()
    page = console.open("#/growth")
    for name in ["Plan growth", "Show plan", "Add enclosure"]:
        button(page, name).click()
    command = "enfilade join enfj1_abc --drives '/mnt/nvme*' --chain 1 --after 1"
    # The form and the plan stay open until the token arrives.
    expect(page.get_by_role("dialog").filter(has_text=command)).to_be_visible()
    expect(page.get_by_role("dialog")).to_have_count(1)
    console.screenshot("growth-join")
    page.keyboard.press("Escape")
    expect(button(page, "Plan growth")).to_be_focused()


def test_repairs_jobs_and_charts_show_progress(console):
    _, drives, moves = mock_cluster(console, chains=1, length=2)
    move = {"volume": 7, "member": 2, "from": None, "to": drives[0]["id"], "stage": "make"}
    moves |= {"plan_bytes": 4 * TIB, "moved_bytes": TIB, "backlog_bytes": 3 * TIB, "rate": 1 << 30}
    moves["under_way"] = [move | {"reason": "repair"}]
    job = {"id": "0123456789ab", "kind": "migrate", "subject": MARKUP, "state": "running"}
    job |= {"scanned": 600, "total": 1000, "objects": 590, "bytes": TIB, "skipped": 0, "failed": 0}
    job |= {"notes": [MARKUP], "error": None, "backlog": None, "created_ms": time.time() * 1000}
    console.mock("**/admin/v1/jobs", [job])
    console.mock("**/admin/v1/jobs/0123456789ab/pause", lambda _: job.update(state="paused") or job)
    sample = {"bytes_in": 0, "requests": 5, "errors": 0, "silent": 0, "space": None}
    samples = [sample | {"time_ms": n * 5000, "bytes_out": n << 20} for n in range(1, 181)]
    console.mock("**/admin/v1/traffic", {"samples": samples})

    page = console.login()
    throughput = page.get_by_role("region", name="Throughput")
    expect(throughput).to_contain_text("Read 180 MiB/s")
    throughput.get_by_role("img", name="over time").press("ArrowLeft")
    expect(throughput).to_contain_text("Read 179 MiB/s")

    console.open("#/jobs")
    movement = page.get_by_role("region", name="Data movement")
    expect(movement).to_contain_text("Repairing25%")
    expect(movement).to_contain_text("1 TiB of 4 TiB · 1 GiB/s · about 52 min left")
    progress = page.get_by_role("progressbar", name="Progress of job")
    expect(progress).to_have_attribute("aria-valuenow", "60")
    console.screenshot("jobs")
    button(page, "Pause").click()
    expect(button(page, "Resume")).to_be_focused()
    button(page, "Migrate").click()
    expect(page.get_by_role("dialog").get_by_text(MARKUP)).to_have_count(2)
