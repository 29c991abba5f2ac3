"""The console's NAS page, in a real browser."""

import re

import nas
import pytest
from playwright.sync_api import expect
from test_discovery import SMALL

import cluster

MARKUP = "<img src=x onerror=alert(1)>"
FAULTS = ("fault", "upload_fault", "catalog_fault", "space_fault")
COUNTS = ("pending_files", "failing_files", "unusable_keys", "audit_drops")
STATE = dict.fromkeys((*FAULTS, "following")) | dict.fromkeys(COUNTS, 0)
STATE |= {"host": "files", "mount_point": "/mnt", "used_bytes": 1 << 30, "total_bytes": 4 << 30}
STATE |= {"data_age_seconds": 0, "names_age_seconds": 0}
REPORTS = "**/v1/buckets/media/nas/reports"


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console-nas")
    with cluster.start(folder, *SMALL) as server:
        yield server
    cluster.remove(folder)


def report(**state):
    heard = {"contact": {"age_ms": 900, "stopped": False}, "state_age_ms": 900}
    return {"volume": 1, "attached": True, "state": STATE | state} | heard


def show(console, reports):
    console.mock("**/v1/buckets", ["media"])
    console.mock(REPORTS, reports)
    console.login()
    console.link("NAS volumes").click()
    return console.rows("Volumes")


def test_a_writer_and_its_follower_are_shown_until_they_stop(console, server, tmp_path):
    console.login()
    expect(console.open("#/nas").get_by_text("No NAS volumes")).to_be_visible()
    with nas.disk(tmp_path, "ext4", 128) as disk:
        writer = nas.Volume(server, disk.path / "writer", tmp_path / "writer", "shows")
        follower = nas.Volume(server, disk.path / "follower", tmp_path / "follower", "shows")
        writer.set_up()
        with writer.mounted():
            (writer.path / "take.mov").write_bytes(b"x" * 20_000)
            writer.run("sync")
            follower.set_up("init", "--follow")
            console.page.reload()
            rows = console.rows("Volumes")
            expect(rows.locator(".badge")).to_have_text(["Running", "Unknown"])
            with follower.mounted():
                expect(rows.locator(".badge")).to_have_text(["Running", "Following"])
                expect(rows.first).to_contain_text(str(writer.path))
                expect(rows.first).to_contain_text(re.compile(r"\d% of \d+ MiB"))
                expect(rows.last).to_contain_text(re.compile("Follower.*Shows the state of"))
                console.screenshot("nas")
                writer.stop()
                expect(rows.locator(".badge")).to_have_text(["Stopped", "Following"])
                expect(rows.first.get_by_role("progressbar")).to_have_count(0)


def test_only_a_recent_report_without_problems_looks_healthy(console):
    waiting = {"catalog_ms": None, "lag_seconds": None, "waiting": None}
    cases = [
        (report(pending_files=3, data_age_seconds=90), "Running", "25% of 4 GiBData 1 min 30 s"),
        *((report(**{name: MARKUP}), "Failing", MARKUP) for name in FAULTS),
        (report(failing_files=2), "Failing", "2 files cannot be uploaded"),
        (report(data_age_seconds=7200), "Behind", "Data 2 h"),
        (report(names_age_seconds=86400), "Behind", "Names 1 d"),
        (report(audit_drops=5), "Running", "lost 5 events"),
        (report(following=waiting), "Waiting", "No catalog yet"),
        (report(following=waiting | {"lag_seconds": 86400}), "Behind", "state of 1 d ago"),
        (report() | {"state_age_ms": 31_000}, "Unknown", "Unknown" * 4),
        (report() | {"contact": None, "state": None}, "Unknown", "Unknown" * 4),
        (
            report(fault="no route") | {"contact": {"age_ms": 120_000, "stopped": False}},
            "Silent for 2 min",
            "UnknownUnknownno routeAs last reported",
        ),
    ]
    rows = show(console, [case[0] | {"volume": id} for id, case in enumerate(cases)])
    expect(rows.locator(".badge")).to_have_text([case[1] for case in cases])
    expect(rows).to_contain_text([case[2] for case in cases])
    expect(rows.locator(".badge.good")).to_have_count(1)
    console.screenshot("nas-states")


def test_a_volume_becomes_unknown_when_its_report_fails_or_does_not_arrive(console):
    console.page.clock.install()
    state = show(console, [report()]).locator(".badge")
    expect(state).to_have_text("Running")
    console.mock(REPORTS, {"error": "no quorum"}, status=503)
    expect(console.page.get_by_role("alert")).to_contain_text("No quorum")
    expect(state).to_have_text("Unknown")
    console.mock(REPORTS, [report()])
    expect(state).to_have_text("Running")

    held = []
    console.context.route("**/v1/buckets", lambda route: held.append(route))
    # Playwright runs handlers only during its calls.
    cluster.wait_for(lambda: state.count() and held)
    console.page.clock.fast_forward(31_000)
    expect(state).to_have_text("Unknown")
