"""Deploys clusters on hosts in network namespaces, as the deployment guide says. Needs root."""

import json
import os
import random
import shutil
import signal
import stat
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

import hosts
import pytest
from hosts import guide_command

from cluster import TIMEOUT, wait_for

# Stands in for systemd, and runs the node as the unit in the guide does.
SYSTEMCTL = """#!/bin/sh
case "$*" in
"cat enfilade.service") ;;
"enable --now enfilade.service")
  [ ! -e /run/broken ] || { echo "Unit is masked." >&2; exit 1; }
  setpriv --reuid enfilade --regid enfilade --clear-groups \\
    enfilade node --config /etc/enfilade/node.toml </dev/null >/run/node.log 2>&1 &
  echo $! >/run/node.pid ;;
*) exit 1 ;;
esac
"""


@pytest.fixture
def network(tmp_path):
    with hosts.start(tmp_path) as network:
        yield network


def files(host):
    return host.run("find /etc/enfilade /var/lib /mnt -printf '%p %s %T@\\n' || true")


def refused(host, line):
    """Runs a command that must fail without changing a file, and returns its error."""
    before = files(host)
    error = host.fail(line)
    assert files(host) == before
    return error


def has_settled(host, enclosures, replicas):
    status = host.status()
    groups = status["groups"]
    return (
        status["healthy"]
        and [one["state"] for one in status["enclosures"]] == ["up"] * enclosures
        and all(len(one["voters"]) == replicas and not one["moving_to"] for one in groups)
    )


def content(number):
    return random.Random(number).randbytes([1000, 200_000, 1_500_000][number % 3])


@contextmanager
def verified_load(writer, reader):
    """Writes through one host and reads through another, without retries. Yields the keys."""
    put, get = (host.client(retries={"total_max_attempts": 1}) for host in (writer, reader))
    put.create_bucket(Bucket="load")
    written, stop = [], Event()

    def work():
        while not stop.wait(0.1):
            if len(written) < 1000:
                put.put_object(Bucket="load", Key=str(len(written)), Body=content(len(written)))
                written.append(len(written))
            for key in (written[-1], random.choice(written)):
                assert get.get_object(Bucket="load", Key=str(key))["Body"].read() == content(key)

    def advance(count):
        goal = min(len(written) + count, 1000)
        wait_for(lambda: worker.done() or len(written) >= goal)

    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(work)
        try:
            advance(30)
            yield written
            advance(30)
        finally:
            stop.set()
        worker.result()


def test_six_hosts_form_a_cluster_and_a_seventh_joins_under_load(network):
    first = network.create()
    wait_for(lambda: first.run("enfilade cluster tls status") == "mutual TLS: required\n")
    for _ in range(5):
        network.join()
    wait_for(lambda: has_settled(first, enclosures=6, replicas=5))
    first.run(guide_command("enfilade status"))

    with verified_load(network.hosts[1], network.hosts[4]) as written:
        token = network.hosts[2].run("enfilade cluster token join").strip()
        seventh = network.join("--chain 1 --after 6", token=token)
        wait_for(lambda: has_settled(seventh, enclosures=7, replicas=5))
        wait_for(lambda: seventh.status()["enclosures"][6]["shards"] > 0)
    assert "warning" not in (seventh.folder / "stdout").read_text()
    places = [(one["id"], one["chain"], one["position"]) for one in first.status()["enclosures"]]
    assert places == [(number, 1, number - 1) for number in range(1, 8)]

    cluster_token = first.run("enfilade cluster token").strip()
    for host in network.hosts:
        assert host.run("enfilade cluster tls status") == "mutual TLS: required\n"
        for secret in ("/etc/enfilade/token", "/etc/enfilade/credentials"):
            assert stat.S_IMODE(host.path(secret).stat().st_mode) == 0o600
        public = [host.folder / "stdout", host.folder / "stderr"]
        for file in [*public, host.path("/etc/enfilade/node.toml")]:
            assert cluster_token not in file.read_text()
            assert first.keys()[1] not in file.read_text()

    # The first host is not special: the cluster serves without it, and another host restarts.
    first.kill()
    network.hosts[1].kill()
    network.hosts[1].launch("enfilade node --config /etc/enfilade/node.toml")
    wait_for(lambda: "node is running" in last_start(network.hosts[1]))
    s3 = seventh.client()
    for key in written:
        assert s3.get_object(Bucket="load", Key=str(key))["Body"].read() == content(key)


def last_start(host):
    """Returns the log of a host's second process."""
    return "".join((host.folder / "stderr").read_text().split("erasure codec kernel")[2:])


def test_bad_tokens_and_flags_are_refused_and_change_nothing(network):
    first = network.create()
    host = network.add_host()
    token, join = network.token, network.join_command

    short = json.loads(first.run("enfilade cluster token join --valid-for 1s --json"))
    wait_for(lambda: time.time() * 1000 > short["expires_ms"])
    assert "expired" in refused(host, join(short["token"]))
    assert "at most seven days" in first.fail("enfilade cluster token join --valid-for 8d")
    typo = token[:20] + ("A" if token[20] != "A" else "B") + token[21:]
    assert "damaged" in refused(host, join(typo))
    assert "damaged" in refused(host, join(token[:-9]))
    cluster_token = first.run("enfilade cluster token").strip()
    error = refused(host, join(cluster_token))
    assert "not a join token" in error and cluster_token not in error

    for flags, part in [
        ("--after 9", "does not exist"),
        ("--after 1 --chain 2", "is in chain 1"),
        ("--address 10.77.0.200", "cannot listen"),
        ("--address 127.0.0.1", "loopback"),
        ("--data-port 7001", "--data-port"),
        ("--drives '/mnt/absent*'", "/mnt/absent*"),
        ("--state /etc/passwd/state", "/etc/passwd"),
        ("--state /mnt/nvme0/state", "inside the drive"),
    ]:
        assert part in refused(host, f"{join()} {flags}")
    host.path("/mnt/nvme1/photo").write_text("mine")
    assert "/mnt/nvme1" in refused(host, join())
    host.path("/mnt/nvme1/photo").unlink()

    first.run("enfilade cluster token rotate")
    assert "fingerprint" in refused(host, join())
    stale = first.run("enfilade cluster token join").strip()
    first.kill()
    assert "cannot connect" in refused(host, join(stale))

    # Another cluster at the same address makes the token a foreign one.
    first.run("rm -r /etc/enfilade /var/lib/enfilade /mnt/nvme*/*")
    first.start(guide_command("enfilade cluster create"))
    assert "fingerprint" in refused(host, join(stale))
    fresh = host.folder / "token"
    fresh.write_text(first.run("enfilade cluster token join"))
    assert "enclosure 2 is running in chain 2" in host.start(f"{join('-')} --chain 2 <{fresh}")


def test_a_host_that_is_set_up_is_never_set_up_again(network):
    host = network.create("--profile 2+1", drives=3)
    host.node.terminate()
    assert host.node.wait(TIMEOUT) == 0
    create = guide_command("enfilade cluster create")
    assert "already set up" in refused(host, create)
    assert "already set up" in refused(host, network.join_command())

    # Empty metadata must not claim drives that hold data, whichever files have been lost.
    host.run("rm -r /var/lib/enfilade")
    assert "already set up" in refused(host, create)
    host.run("rm /etc/enfilade/node.toml")
    assert "earlier cluster" in refused(host, create)
    host.run("rm -r /etc/enfilade")
    assert "/mnt/nvme0" in refused(host, create)


@contextmanager
def systemd(host):
    """Gives a host the user `enfilade`, and a systemd that fails while /run/broken exists."""
    host.run("mkdir -p /run/systemd/system && touch /run/broken")
    host.run("echo enfilade:x:977:977::/:/bin/false >>/etc/passwd")
    host.run("echo enfilade:x:977: >>/etc/group")
    host.path("/run/bin/systemctl").write_text(SYSTEMCTL)
    host.path("/run/bin/systemctl").chmod(0o755)
    try:
        yield host
    finally:
        if host.path("/run/node.pid").exists():
            pid = int(host.path("/run/node.pid").read_text())
            os.kill(pid, signal.SIGKILL)
            wait_for(lambda: not Path(f"/proc/{pid}/exe").exists())


def continue_interrupted(host, command):
    """Interrupts a command before and after it writes the configuration, and completes it."""
    config = host.path("/etc/enfilade/node.toml")
    assert "Unit is masked" in host.fail(f"""sh -c 'umask 077; exec "$@"' sh {command}""")
    assert host.run("stat -c %a /etc/enfilade /etc/enfilade/node.toml") == "755\n644\n"
    written = config.read_text()
    config.unlink()
    assert "Unit is masked" in host.fail(command)
    assert config.read_text() == written
    assert "other flags" in refused(host, f"{command} --s3-port 9100")
    host.path("/run/broken").unlink()
    output = host.run(command)
    assert "systemd service" in output and config.read_text() == written
    owned = "/etc/enfilade/token /etc/enfilade/credentials /var/lib/enfilade /mnt/nvme*"
    assert host.run(f"find {owned} ! -user enfilade") == ""
    assert "already set up" in host.fail(command)
    return output


def test_interrupted_commands_continue_and_hand_the_node_to_systemd(network):
    with systemd(network.add_host()) as first, systemd(network.add_host()) as second:
        create = guide_command("enfilade cluster create")
        assert "enclosure 1 is running" in continue_interrupted(first, create)
        join = network.join_command(first.run("enfilade cluster token join").strip())
        assert "enclosure 2 is running" in continue_interrupted(second, join)
        wait_for(lambda: len(json.loads(second.run("enfilade drive list --json"))) == 4)


def test_an_interrupted_join_neither_creates_a_cluster_nor_adopts_a_foreign_drive(network):
    first = network.create()
    with systemd(network.add_host()) as host:
        assert "Unit is masked" in host.fail(network.join_command())
        error = refused(host, guide_command("enfilade cluster create"))
        assert "`enfilade join` for cluster" in error
        host.run("rm /etc/enfilade/node.toml && mkdir /mnt/nvme9 && mount -t tmpfs none /mnt/nvme9")
        first.kill()
        shutil.copytree(first.path("/mnt/nvme0"), host.path("/mnt/nvme9"), dirs_exist_ok=True)
        first.launch("enfilade node --config /etc/enfilade/node.toml")
        wait_for(lambda: "node is running" in last_start(first))
        assert "/mnt/nvme9 is a drive of another enclosure" in host.fail(network.join_command())


def test_hosts_join_at_once_and_the_first_recovers_from_losing_its_state(network):
    first = network.create("--profile 2+1")
    others = [network.add_host() for _ in range(2)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.start(network.join_command()), others))
    wait_for(lambda: has_settled(first, enclosures=3, replicas=3))
    first.client().create_bucket(Bucket="kept")
    first.client().put_object(Bucket="kept", Key="key", Body=content(2))

    first.kill()
    first.run("rm -r /var/lib/enfilade")
    peer = others[0].status()["enclosures"][1]["admin"].replace(":9001", ":7001")
    with first.path("/etc/enfilade/node.toml").open("a") as config:
        config.write(f'[[metadata]]\nenclosure = 2\naddress = "{peer}"\n')
    first.launch("enfilade node --config /etc/enfilade/node.toml")
    wait_for(lambda: "node is running" in last_start(first))
    wait_for(lambda: has_settled(first, enclosures=3, replicas=3))
    assert first.client().get_object(Bucket="kept", Key="key")["Body"].read() == content(2)


def test_a_repeated_join_takes_up_a_rotated_token(network):
    first = network.create()
    with systemd(network.add_host()) as host:
        assert "Unit is masked" in host.fail(network.join_command())
        first.run("enfilade cluster token rotate")
        join = network.join_command(first.run("enfilade cluster token join").strip())
        host.run(f"mkdir /etc/other && echo {'1' * 32}.{'2' * 64} >/etc/other/token")
        assert "earlier cluster" in refused(host, f"{join} --config /etc/other/node.toml")
        host.path("/run/broken").unlink()
        assert "enclosure 2 is running" in host.run(join)


def test_a_host_that_loses_its_place_in_the_chain_says_so(network):
    network.create()
    with systemd(network.add_host()) as late, systemd(network.add_host()) as slow:
        join = f"{network.join_command()} --after 1"
        assert "Unit is masked" in late.fail(join)
        assert "Unit is masked" in slow.fail(join)
        # With this systemctl, the command waits until the test starts the node.
        waiting = slow.path("/run/bin/systemctl")
        waiting.write_text('#!/bin/sh\n[ "$1" = cat ] || touch /run/enabled\n')
        slow.launch(join)
        wait_for(slow.path("/run/enabled").exists)
        network.join("--after 1")
        assert "pass --after 2" in refused(late, join)
        waiting.write_text(SYSTEMCTL)
        slow.run("rm /run/broken && systemctl enable --now enfilade.service")
        assert slow.node.wait(TIMEOUT) == 0
        assert "another enclosure joined behind enclosure 1" in (slow.folder / "stdout").read_text()
