"""Commands and the console read typed values as people mean them, or warn."""

import json
import os
import re
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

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
def test_a_rate_that_looks_like_bits_gets_a_warning(own, line, field):
    for typed, rate in [("100Mb/s", 10**8), ("100MB/s", 10**8), ("100Mbit/s", 10**8 // 8)]:
        done = command(own.url("admin"), *line.split(), typed, "--json")
        assert re.search(rf'"{field}": {rate}\b', done.stdout), done
        assert ("not bits" in done.stderr) == (typed == "100Mb/s"), done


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
def test_a_star_in_a_prefix_gets_a_warning(own, line):
    for prefix in ["other/*", "*.mov", "other/"]:
        done = command(own.url("admin"), *line.format(prefix).split())
        assert ("warning: * is not a wildcard" in done.stderr) == ("*" in prefix), done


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
