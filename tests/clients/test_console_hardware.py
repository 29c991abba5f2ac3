"""The console's drive hardware, replacement guide, events and forced maintenance, in Chromium.

The cluster's drives are folders, so the tests add hardware to the responses of the admin API.
"""

import re
import shlex
import time
from urllib.parse import parse_qs, urlsplit

import test_console_cluster
from playwright.sync_api import expect
from test_console_cluster import query

import cluster

MARKUP = "<img src=x onerror=alert(1)>"
HEALTH = {
    "critical_warning": 0,
    "wear_percent": 7,
    "spare_percent": 98,
    "temperature_celsius": 41,
    "media_errors": 1200,
}
PREDICTION = {
    "health": HEALTH | {"critical_warning": 5},
    "predicts_failure": True,
    "warnings": ["spare capacity is low", "reliability is degraded"],
}
EVENTS = re.compile(r"/admin/v1/events\?")


server = test_console_cluster.server


def mock_drives(console, *bays):
    """Gives enclosure 1 an NVMe drive in each bay. Returns the mutable status and drives."""
    status = query(console.server, "status")
    status["enclosures"][0]["host"] = "shelf-1"
    status["volumes"] |= {"at_risk": 0, "unreadable": 0}
    drive = query(console.server, "drive", "list")[0]
    drive |= {"state": "healthy", "reason": "", "present": True, "draining": False, "shards": 3}
    drive |= {"host": "shelf-1", "health": HEALTH, "predicts_failure": False, "warnings": []}
    hardware = {"model": "Acme 8T", "firmware": "1.4", "transport": "pcie", "targets": []}
    drives = []
    for slot, bay in enumerate(bays):
        identity = {"bay": bay, "serial": f"SN-{slot}", "device": f"/dev/nvme{slot}n1"}
        drives.append(
            drive | {"id": f"{slot:x}" * 32, "slot": slot, "hardware": hardware | identity}
        )
    console.mock("**/admin/v1/status", status)
    console.mock("**/admin/v1/drives", drives)
    return status, drives


def tile(page, drive):
    return page.locator(f'.bay[data-key="{drive["id"]}"]')


def details(page):
    return page.get_by_role("complementary", name="Details")


def fact(scope, name):
    return scope.locator(f'dt:text-is("{name}") + dd')


def step(page, number):
    return page.get_by_role("region", name=f"{number}. ")


def enter_path(page, path):
    """Returns the element with the command for that path."""
    page.get_by_label("Device or mount point").fill(path)
    return page.locator(".copyable code")


def test_the_map_orders_drives_by_bay_and_shows_their_hardware(console):
    _, drives = mock_drives(console, "10", None, "2", "Slot 11", "1024", "9")
    drives[0] |= PREDICTION | {"draining": True}
    drives[1]["hardware"] |= {"transport": "tcp", "targets": ["192.0.2.1:4420", "192.0.2.2:4420"]}
    drives[1]["health"] = None
    drives[2]["hardware"] |= dict.fromkeys(["serial", "model", "firmware", "device"], MARKUP)
    drives[5] |= {"warnings": ["temperature is out of range"]}
    console.login()
    page = console.open("#/chains")
    expect(page.locator("button.bay")).to_have_text(["2", "9", "10", "…", "11", ""])
    expect(tile(page, drives[0])).to_have_attribute("data-mark", "▲")
    expect(tile(page, drives[5])).to_have_attribute("data-mark", "!")

    page.get_by_role("button", name="Enclosure 1, bay 10: healthy, predicts failure").click()
    shown = {"Bay": "10", "Serial": "SN-0", "Model": "Acme 8T", "Firmware": "1.4"}
    shown |= {"Transport": "PCIe", "Device": "/dev/nvme0n1", "Wear": "7%", "Spare": "98%"}
    shown |= {"Temperature": "41 °C", "Media errors": "1,200"}
    for name, value in shown.items():
        expect(fact(details(page), name)).to_have_text(value)
    expect(details(page)).to_contain_text("predicts its failure. Spare capacity is low; reliab")
    expect(console.link("Replace")).to_be_visible()
    console.screenshot("drive-hardware")

    tile(page, drives[1]).click()
    expect(details(page).get_by_role("heading", level=2)).to_have_text(
        "Enclosure 1, drive 11111111"
    )
    expect(fact(details(page), "Bay")).to_have_text("unknown")
    expect(fact(details(page), "Targets")).to_have_text("192.0.2.1:4420, 192.0.2.2:4420")
    expect(details(page)).to_contain_text("Not reported")
    expect(console.button("Locate")).to_be_disabled()
    expect(console.link("Replace")).to_have_count(0)

    tile(page, drives[2]).click()
    expect(details(page).get_by_text(MARKUP)).to_have_count(4)
    page.get_by_label("Search the map").fill("sn-4")
    expect(page.locator(".plate strong")).to_have_text(["Enclosure 1"])


def test_locate_switches_the_led_and_needs_write_access(console, server):
    _, [drive] = mock_drives(console, "4")
    console.mock(
        f"**/admin/v1/drives/{drive['id']}/locate",
        lambda request: {"bay": "4", "on": not request.post_data_json["off"]},
    )
    console.login()
    page = console.open("#/chains", select=drive["id"])
    console.button("Locate").click()
    expect(page.get_by_text("The LED of bay 4 in enclosure 1 is on.")).to_be_visible()
    console.button("LED off").click()
    expect(page.get_by_text("The LED of bay 4 in enclosure 1 is off.")).to_be_visible()

    console.button("Sign out").click()
    expect(page.get_by_label("Access key")).to_be_visible()
    console.login(*server.add_user("observer", "monitor"))
    console.open("#/chains", select=drive["id"])
    expect(console.button("Locate")).to_be_disabled()


def test_locate_shows_the_refusal_of_the_server(console, server):
    _, [drive] = mock_drives(console, "4")
    drive["id"] = query(server, "drive", "list")[0]["id"]
    console.login()
    page = console.open("#/chains", select=drive["id"])
    with page.expect_response("**/locate") as refusal:
        console.button("Locate").click()
    assert refusal.value.status == 409
    expect(page.get_by_role("alert")).to_contain_text(refusal.value.json()["error"][1:])


def test_the_guide_gives_the_command_only_while_the_drive_can_be_pulled(console):
    status, (drive, other) = mock_drives(console, "4", "5")
    drive |= PREDICTION
    console.login()
    page = console.open("#/chains", select=drive["id"])
    console.link("Replace").click()

    def expect_verdict(text, pull):
        page.reload()
        expect(step(page, 1)).to_contain_text(text)
        expect(page.get_by_label("Device or mount point")).to_have_count(int(pull))

    expect_verdict("It still serves 3 shards. Drain it first", pull=False)
    expect(console.button("Plan drain")).to_be_visible()
    for name, value in {"Host": "shelf-1", "Bay": "4", "Serial": "SN-0"}.items():
        expect(fact(step(page, 2), name)).to_have_text(value)
    expect(console.button("Locate")).to_be_enabled()
    drive["shards"] = 0
    expect_verdict("can receive new shards", pull=False)
    drive |= {"shards": 1, "draining": True}
    expect_verdict("Wait for the drain to end", pull=False)
    drive |= {"state": "unreachable", "present": False}
    expect_verdict("may be intact", pull=False)
    drive["state"] = "gone"
    status["volumes"]["unreadable"] = 2
    expect_verdict("2 volumes are unreadable", pull=False)
    status["volumes"] |= {"unreadable": 0, "at_risk": 1}
    expect_verdict("1 volume has no redundancy left", pull=True)
    other["hardware"]["bay"] = "4"
    expect_verdict("Its bay holds drive 11111111, which is in service", pull=False)
    status["volumes"]["at_risk"] = 0
    other["hardware"]["bay"] = "5"
    drive |= {"state": "healthy", "present": True, "shards": 0}
    expect_verdict("The drive can be pulled. No volume is unreadable", pull=True)

    expect(enter_path(page, "--wipe")).to_have_count(0)
    awkward = f"/mnt/it's $HOME; `id` {MARKUP}"
    words = shlex.split(enter_path(page, awkward).inner_text())
    assert words == ["enfilade", "drive", "replace", drive["id"], awkward]
    command = enter_path(page, "/dev/nvme8n1")
    expect(command).to_have_text(f"enfilade drive replace {drive['id']} /dev/nvme8n1 --format")
    console.screenshot("replace")

    status["metadata"] = False
    expect(page.get_by_text("Showing data from")).to_be_visible()
    expect(page.get_by_text("The drive can be pulled.", exact=True)).to_be_hidden()
    expect(command).to_be_hidden()
    expect(page.get_by_label("Device or mount point")).to_be_focused()


def test_the_overview_links_the_drives_of_its_findings(console):
    status, drives = mock_drives(console, *map(str, range(12)))
    place = f"enclosure 1 on {'rack-17.' * 8}example.com, bay 4, serial {MARKUP}"
    status["healthy"] = False
    problems = [
        f"drive {one['id']} ({place}) is failing: run `enfilade drive drain {one['id']}`"
        for one in drives
    ]
    status["findings"] = [{"severity": "failure", "problem": text} for text in problems]
    page = console.login()
    first = page.get_by_role("alert").get_by_role("listitem").first
    command = f"enfilade drive drain {drives[0]['id']}"
    expect(first).to_have_text(f"Drive 00000000 ({place}) is failing: run {command}")
    expect(page.get_by_role("alert")).to_contain_text("12 problems")
    expect(page.get_by_role("region", name="Healthy drives")).to_be_in_viewport()
    console.screenshot("overview-findings")
    page.set_viewport_size({"width": 400, "height": 800})
    assert first.evaluate("item => item.parentNode.scrollWidth <= item.parentNode.clientWidth")
    first.get_by_role("link").click()
    expect(fact(details(page), "Serial")).to_have_text("SN-0")


def test_events_are_filtered_by_time_and_severity(console):
    now, drive = time.time() * 1000, f"drive {'a' * 32}"
    history = [
        {
            "time_ms": now - hours * 3_600_000,
            "severity": severity,
            "subject": subject,
            "message": text,
        }
        for hours, severity, subject, text in [
            (50, "error", "enclosure 3", "enclosure 3 is down"),
            (9, "error", drive, f"{drive} (enclosure 1, bay 4, serial {MARKUP}) is failing"),
            (8, "warning", "cluster", "3 shards are missing"),
            (0.5, "info", "cluster", "the cluster is healthy"),
        ]
    ]
    silent = ["192.0.2.3:9001"]

    def events(request):
        since = int(parse_qs(urlsplit(request.url).query)["since_ms"][0])
        return {"events": [one for one in history if one["time_ms"] >= since], "silent": silent}

    console.mock(EVENTS, events)
    page = console.login()
    console.link("Events").click()
    rows = console.rows("Events")
    expect(rows).to_contain_text(["is healthy", "are missing", MARKUP])
    expect(rows).to_have_count(3)
    note = page.get_by_role("status").filter(has_text="1 process did not answer")
    expect(note).to_contain_text("192.0.2.3:9001")
    expect(page.get_by_text("enfilade support-bundle")).to_be_visible()
    console.screenshot("events")

    silent.clear()
    page.get_by_label("Severity").select_option("warning")
    expect(rows).to_have_count(2)
    expect(note).to_have_count(0)
    page.get_by_label("Time range").select_option("1")
    expect(page.get_by_text("No events")).to_be_visible()
    page.get_by_label("Time range").select_option("168")
    page.get_by_label("Severity").select_option("error")
    page.reload()
    expect(rows).to_contain_text([MARKUP, "Enclosure 3 is down"])
    expect(rows).to_have_count(2)

    history[:] = [history[1]] * 10_000
    page.reload()
    expect(page.get_by_text("Only the newest 10,000 events")).to_be_visible()


def test_maintenance_that_would_cause_an_outage_must_be_forced(console, server):
    def in_maintenance():
        enclosures = query(server, "enclosure", "list")
        return [one["id"] for one in enclosures if one["maintenance_seconds"] is not None]

    *others, last = [one["id"] for one in query(server, "enclosure", "list")]
    try:
        for one in others:
            server.admin("enclosure", "maintenance", str(one), "--for", "30m", "--force")
        console.login()
        page = console.open("#/chains", select=last)
        console.button("Maintenance").click()
        with page.expect_response("**/maintenance") as refusal:
            console.submit("Start maintenance")
        question = page.get_by_role("dialog", name=f"Enclosure {last} is not safe to stop")
        reasons = refusal.value.json()["error"][1:].replace("`", "")
        expect(question.get_by_role("alert")).to_contain_text(reasons)
        console.screenshot("maintenance-refused")
        question.get_by_role("button", name="Cancel").click()
        expect(question).to_have_count(0)
        assert in_maintenance() == others

        console.submit("Start maintenance")
        console.submit("Force maintenance")
        expect(console.button("End maintenance")).to_be_visible()
        expect(page.get_by_role("dialog")).to_have_count(0)
        assert in_maintenance() == [*others, last]
    finally:
        for one in in_maintenance():
            server.admin("enclosure", "maintenance", str(one), "--end")


def test_a_lost_drive_is_replaced_with_the_guide_and_appears_in_the_events(console, server):
    cluster.wait_for(lambda: query(server, "status")["space"]["used"] >= 8 << 20)
    drive = max(query(server, "drive", "list"), key=lambda one: one["space"]["used"])
    folder = server.folder / f"data/enclosures/{drive['enclosure']}/drives/{drive['slot']}"
    folder.rename(server.folder / "lost-drive")
    page = console.login()
    page.get_by_role("alert").get_by_role("link", name=drive["id"][:8]).first.click()
    console.link("Replace").click()
    expect(step(page, 1)).to_contain_text("The drive can be pulled.")
    expect(fact(step(page, 2), "Bay")).to_have_text("unknown")
    expect(step(page, 2)).to_contain_text("The bay is unknown")

    new = folder.with_name("new drive")
    new.mkdir()
    _, *arguments = shlex.split(enter_path(page, str(new)).inner_text())
    server.admin(*arguments)
    expect(step(page, 1)).to_contain_text("The drive has been replaced.")
    expect(page.locator(".copyable")).to_have_count(0)
    expect(fact(step(page, 4), "New drive")).to_contain_text("Healthy")
    expect(fact(step(page, 4), "Shards left")).to_have_text("0", timeout=240_000)
    console.screenshot("replace-done")

    console.link("Events").click()
    page.get_by_label("Filter events").fill(drive["id"])
    expect(console.rows("Events").first).to_contain_text(drive["id"][:8])
    console.screenshot("events-real")
