"""Commands and the console read typed values as people mean them, or refuse them."""

import json
import os
import re
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import browser
import pytest
from playwright.sync_api import expect

import cluster


@pytest.fixture(scope="module")
def own(clean_environment, tmp_path_factory):
    """A cluster with the bucket `media` and the tier `COLD`."""
    with cluster.start(tmp_path_factory.mktemp("typed"), "--drives", "1") as server:
        server.client("s3").create_bucket(Bucket="media")
        server.client("s3").put_object(Bucket="media", Key="current/a", Body=bytes(2048))
        server.admin("tier", "add", "COLD", tmp_path_factory.mktemp("tier") / "cold")
        yield server


def command(url, *words):
    env = os.environ | cluster.LOGIN | {"ENFILADE_ADMIN": url}
    line = [os.environ["ENFILADE"], *words]
    return subprocess.run(line, env=env, capture_output=True, text=True, timeout=60, check=False)


class WithoutRoutes(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_error(404)

    do_POST = do_GET


def test_only_a_server_without_identities_is_called_too_old(own):
    missing = command(own.url("admin"), "user", "remove", "no such route").stderr
    assert "does not exist" in missing and "too old" not in missing
    with HTTPServer(("127.0.0.1", 0), WithoutRoutes) as old:
        threading.Thread(target=old.serve_forever, daemon=True).start()
        refusal = command(f"http://127.0.0.1:{old.server_port}", "user", "remove", "ann").stderr
        old.shutdown()
    assert "too old" in refusal


def test_durations_are_read_in_any_case_and_echoed_in_words(own):
    rule = ["tier", "rule", "set", "media/old/", "--after"]
    for typed, words in [("30D", "30 days"), ("6 Months", "6 months"), ("6m", "6 minutes")]:
        assert f"when {words} old" in own.admin(*rule, typed)
    own.admin("tier", "update", "COLD", "--keep-deleted", "36H")
    assert "1 day 12 hours" in own.admin("tier", "show", "COLD")


def test_events_begin_at_a_date_a_time_or_a_duration(own):
    for since, are_any in [("2020-01-02", True), ("1H", True), ("2999-01-02 03:04+01:00", False)]:
        listed = json.loads(own.admin("events", "--since", since, "--json"))
        assert bool(listed["events"]) == are_any, since


@pytest.mark.parametrize(
    ("line", "field"),
    [
        ("tier update COLD --bandwidth", "bandwidth"),
        ("qos set --bucket media --bandwidth", "bandwidth"),
        ("settings set --repair-rate", "repair_rate"),
    ],
)
def test_a_rate_that_looks_like_bits_is_refused(own, line, field):
    done = command(own.url("admin"), *line.split(), "100Mb/s")
    assert done.returncode == 2 and "'100MB/s' for bytes, or '100Mbit/s'" in done.stderr, done
    for typed, rate in [("100MB/s", 10**8), ("100Mbit/s", 10**8 // 8)]:
        done = command(own.url("admin"), *line.split(), typed, "--json")
        assert re.search(rf'"{field}": {rate}\b', done.stdout), done


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("nas mount {0}/volume {0}/mount --idle 5M", "'5m' for minutes, or '5months'"),
        ("nas pin {0}/file --for 2M", "'2m' for minutes, or '2months'"),
        ("up --data {0}/data --backup-interval 5M", "'5m' for minutes"),
        ("memory --limit scrub_rate_max=100Mb/s", "'100Mbit/s' for bits"),
        ("meta restore --data {0}/data --latest --until 2999-01-01", "is in the future"),
        ("replication backfill media", "replication set media --to REMOTE"),
        ("remote add DR s3://copy/raw/* --anonymous --endpoint {1}", "'s3://copy/raw/' for all"),
    ],
)
def test_a_recognised_mistake_is_refused_with_the_right_spelling(own, tmp_path, line, advice):
    done = command(own.url("admin"), *line.format(tmp_path, own.url()).split())
    assert done.returncode != 0 and advice in done.stderr, done
    assert not any(tmp_path.iterdir())


def test_a_backfill_without_rules_runs_on_request(own):
    own.admin("replication", "backfill", "media", "--clear-status", "--dry-run")


@pytest.mark.parametrize("word", ["Unlimited", "NONE", "off"])
def test_the_same_words_remove_every_limit(own, word):
    own.admin("quota", "set", "--bucket", "media", "--bytes", "1G", "--objects", word)
    own.admin("qos", "set", "--bucket", "media", "--requests", "1000", "--bandwidth", word)
    own.admin("tier", "update", "COLD", "--bandwidth", word)


def test_keywords_keep_their_meaning_in_upper_case(own):
    assert json.loads(own.admin("tier", "allow", "COLD", "--locked=ON", "--json"))["locked"]
    settings = own.admin("settings", "set", "--inline-days", "OFF", "--json")
    assert json.loads(settings)["inline_days"] == "off"


@pytest.mark.parametrize(
    "line",
    [
        "tier pin media/{}",
        "tier rule set s3://media/{} --after 30d --dry-run",
        "tier migrate media/{} --dry-run",
        "replication set media/{} --to absent",
        "search media/{}",
        "search media --prefix {}",
        "bucket rollback media --to 2026-01-31 --prefix {} --dry-run",
    ],
)
def test_a_star_in_a_prefix_is_refused(own, line):
    for prefix in ["other/*", "*.mov", "other/"]:
        done = command(own.url("admin"), *line.format(prefix).split())
        assert ("* is not a wildcard" in done.stderr) == ("*" in prefix), done
        assert done.returncode != 0 or "*" not in prefix, done


def test_an_escaped_star_is_literal_and_doctor_names_its_rule(own):
    own.client("s3").put_object(Bucket="media", Key="stars/*a", Body=b"")
    own.client("s3").put_object(Bucket="media", Key="stars/b", Body=b"")
    for words in [[r"media/stars/\*"], ["media/stars/", r"key LIKE '%\*%'"]]:
        assert json.loads(own.admin("search", *words, "--json"))["key"] == "stars/*a"
    own.admin("tier", "pin", r"media/stars/\*")
    findings = json.loads(command(own.url("admin"), "doctor", "--json").stdout)["findings"]
    suspects = [one["subject"] for one in findings if one["code"] == "rule_has_star"]
    assert suspects == ['"stars/*" in bucket media']
    assert "stars/" not in own.admin("tier", "unpin", "media/stars/*")


@pytest.mark.parametrize(
    "line",
    ["search", "bucket show", "bucket du", "bucket extents", "tier rule list", "top --bucket"],
)
def test_a_bucket_may_be_written_as_a_url(own, line):
    own.admin(*line.split(), "s3://media/")


def test_a_search_stays_below_the_prefix_of_its_url(own):
    assert "current/a" in own.admin("search", "s3://media/current/")
    assert own.admin("search", "s3://media/other/") == ""


def test_a_search_takes_the_sizes_of_the_command_line(own):
    assert "current/a" in own.admin("search", "media", "size = 2K AND size < 10G")


# What the console's parsers and the commands must both make of a text; None if they refuse it.
VALUES = {
    "parseBytes": {"10G": 10 << 30, "10gi": 10 << 30, "3.84TB": 384 * 10**10, ".5k": 512}
    | {"1_000 bytes": 1000, "1.3 KiB": 1331, "1.5": None, "1,5G": None, "G": None},
    "parseRate": {"1M/s": 1 << 20, "8Mb/s": None, "8Mbps": 10**6, "8 mbit/s": 10**6}
    | {"8MBps": 8 * 10**6, "1M/h": None},
    "parseDuration": {"30D": 30 * 86400, "1h 30m": 5400, "6 Months": 15_780_096, "1.5d": 129_600}
    | {"6M": None, "soon": None, "-1d": None},
}
FLAGS = {
    "parseBytes": ("quota set --bucket media --force --bytes", "bytes"),
    "parseRate": ("qos set --bucket media --bandwidth", "bandwidth"),
    "parseDuration": ("tier update COLD --keep-deleted", "keep_deleted_seconds"),
}


@pytest.mark.parametrize("parser", VALUES)
def test_the_console_reads_values_as_commands_do(own, chromium, parser):
    line, field = FLAGS[parser]
    script = "async ([url, name, text]) => (await import(url))[name](text)"
    with browser.visit(chromium, own) as console:
        page = console.login()
        for text, value in VALUES[parser].items():
            assert page.evaluate(script, [f"{console.url}lib/format.js", parser, text]) == value
            done = command(own.url("admin"), *line.split(), text, "--json")
            assert json.loads(done.stdout or "{}").get(field) == value, done


def test_the_console_refuses_stars_and_bits(own, chromium):
    with browser.visit(chromium, own) as console:
        console.login()
        for route, button, label, text, warning in [
            ("#/tiers", "Add pin", "Prefix", "current/*", "not a wildcard"),
            ("#/limits", "Set limits", "Bandwidth per second", "100Mb/s", "for bits"),
        ]:
            dialog = console.open(route).get_by_role("dialog")
            console.button(button).click()
            dialog.get_by_label(label, exact=True).fill(text)
            expect(dialog).to_contain_text(warning)
            dialog.get_by_label(label, exact=True).fill("100MB")
            expect(dialog).not_to_contain_text(warning)
            console.button("Cancel").click()
