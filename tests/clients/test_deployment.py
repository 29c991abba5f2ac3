"""Deploys clusters from the package, under systemd, as the deployment guide says. Needs root."""

import json
import shutil
import stat
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hosts
import pyarrow as pa
import pytest
from hosts import content, guide_command, has_settled, verified_load
from selecting import parquet, select

from cluster import TIMEOUT, wait_for

OWNED = (
    "/etc/enfilade/token /etc/enfilade/credentials /var/lib/enfilade /var/log/enfilade /mnt/nvme*"
)


@pytest.fixture
def network(tmp_path):
    with hosts.start(tmp_path) as network:
        yield network


def files(host):
    folders = "/etc/enfilade /var/lib/enfilade /var/log/enfilade /mnt"
    return host.run(f"find {folders} -printf '%p %s %T@\\n' || true")


def foreign_files(host):
    """Returns the files of the node that its user does not own."""
    return host.run(f"find {OWNED} -ignore_readdir_race ! -user enfilade")


def start_service(host):
    host.run("systemctl start enfilade")
    host.await_node()


def refused(host, line):
    """Runs a command that must fail without changing a file, and returns its error."""
    before = files(host)
    error = host.fail(line)
    assert files(host) == before
    return error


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
    assert "warning" not in seventh.output
    places = [(one["id"], one["chain"], one["position"]) for one in first.status()["enclosures"]]
    assert places == [(number, 1, number - 1) for number in range(1, 8)]

    cluster_token = first.run("enfilade cluster token").strip()
    for host in network.hosts:
        assert host.run("enfilade cluster tls status") == "mutual TLS: required\n"
        for secret in ("/etc/enfilade/token", "/etc/enfilade/credentials"):
            assert stat.S_IMODE(host.path(secret).stat().st_mode) == 0o600
        public = [host.folder / "stderr", host.path("/etc/enfilade/node.toml")]
        for text in [host.output, host.journal(), *(file.read_text() for file in public)]:
            assert cluster_token not in text and first.keys()[1] not in text
        running = host.run("ps -o user=,args= -C enfilade").splitlines()
        assert sorted(line.split()[:3:2] for line in running) == [
            ["enfilade", "node"],
            ["root", "drive"],
        ]
        assert (host.service("ActiveState"), host.service("NRestarts")) == ("active", "0")
        assert foreign_files(host) == ""

    # The first host is not special: the cluster serves without it, and another host reboots.
    first.power_cut()
    network.hosts[1].power_cut()
    network.hosts[1].boot()
    network.hosts[1].await_node()
    s3 = seventh.client()
    for key in written:
        assert s3.get_object(Bucket="load", Key=str(key))["Body"].read() == content(key)


def store(host):
    host.client().create_bucket(Bucket="kept")
    host.client().put_object(Bucket="kept", Key="key", Body=content(2))


def is_kept(host):
    return host.client().get_object(Bucket="kept", Key="key")["Body"].read() == content(2)


def drive_states(host):
    return [one["state"] for one in json.loads(host.run("enfilade drive list --json"))]


def test_the_service_returns_with_its_data_after_a_restart_a_crash_and_a_reboot(network):
    host = network.create("--profile 2+1", drives=3)
    store(host)
    host.run("systemctl stop enfilade")
    assert (host.service("Result"), host.service("ExecMainStatus")) == ("success", "0")
    start_service(host)
    assert is_kept(host)

    host.run("systemctl kill --signal KILL enfilade")
    wait_for(lambda: host.service("NRestarts") == "1")
    host.await_node()
    assert is_kept(host)

    for switch_off in (host.shut_down, host.power_cut):
        switch_off()
        host.boot()
        host.await_node()
        assert is_kept(host)

    # systemd does not wait for a mount with `nofail`, which may thus appear after the start.
    host.run("systemctl stop enfilade && mkdir /mnt/late && mount --bind /mnt/nvme2 /mnt/late")
    host.run("mount --make-private /mnt/nvme2 && umount /mnt/nvme2")
    start_service(host)
    wait_for(lambda: drive_states(host) == ["healthy", "healthy", "gone"])
    host.run("mount --bind /mnt/late /mnt/nvme2")
    wait_for(lambda: drive_states(host) == ["healthy"] * 3)


def test_the_sandbox_permits_io_uring_tiers_backups_token_rotation_and_the_audit_log(network):
    host = network.create("--profile 2+1", drives=3)
    pid = host.service("MainPID")
    status = host.run(f"cat /proc/{pid}/status")
    for line in ("NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000000000"):
        assert line in status
    assert "Read-only" in host.fail(f"nsenter --target {pid} --mount touch /etc/enfilade/new")

    store(host)
    response = host.client().get_object(Bucket="kept", Key="key")
    assert response["Body"].read() == content(2)
    if Path("/proc/sys/kernel/io_uring_disabled").read_text() == "0\n":
        assert "[io_uring]" in host.run(f"ls -l /proc/{pid}/fd")
    audit = host.path("/var/log/enfilade/audit.log")
    wait_for(lambda: response["ResponseMetadata"]["RequestId"] in audit.read_text())

    # The unit also lets the node start the child process that parses Parquet.
    host.client().put_object(Bucket="kept", Key="table", Body=parquet(pa.table({"a": [7]})))
    assert select(host.client(), "kept", "table", "SELECT a FROM S3Object").rows == [{"a": 7}]

    host.run("mkdir /mnt/nas && mount -t tmpfs -o uid=$(id -u enfilade),mode=755 none /mnt/nas")
    host.run("enfilade tier add NAS /mnt/nas/enfilade")
    host.run("enfilade tier rule set kept --copies local,NAS")
    wait_for(lambda: host.run("find /mnt/nas -size +1000k"))

    host.run("enfilade cluster token rotate")
    with host.path("/etc/enfilade/node.toml").open("a") as config:
        config.write('[backup]\ninterval = "2s"\n')
    host.run("systemctl restart enfilade")
    host.await_node()
    wait_for(lambda: host.run("find /mnt/nvme* -ignore_readdir_race -name 'backup-*'"))
    assert is_kept(host)


def test_commands_that_root_runs_leave_files_that_the_service_can_use(network):
    host = network.create("--profile 2+1 --foreground", drives=3)
    assert host.service("ActiveState") == "inactive"
    assert host.run("ps -o user= -C enfilade") == "enfilade\n"
    store(host)
    host.run("enfilade meta backup /root/backup")
    host.interrupt()
    assert foreign_files(host) == ""

    host.launch("enfilade node --config /etc/enfilade/node.toml")
    host.await_node()
    host.client().put_object(Bucket="kept", Key="other", Body=content(5))
    host.interrupt()
    assert foreign_files(host) == ""

    host.run("enfilade drive rebuild-index /mnt/nvme0")
    host.run("mkdir /mnt/nvme3 && enfilade drive add --allow-folders /mnt/nvme3")
    host.run("mkdir /home/other && cp -r /mnt/nvme3 /home/other/drive")
    host.run("enfilade drive rebuild-index /home/other/drive")
    host.run("rm -r /var/lib/enfilade/meta && ln -s /home/other /var/lib/enfilade/meta")
    host.run("chown --no-dereference enfilade /var/lib/enfilade/meta")
    error = host.fail("enfilade meta restore /root/absent --config /etc/enfilade/node.toml")
    assert "/root/absent" in error
    assert host.run("find /home/other ! -user root") == ""

    host.run("rm /var/lib/enfilade/meta")
    host.run("enfilade meta restore /root/backup --config /etc/enfilade/node.toml")
    assert foreign_files(host) == ""
    start_service(host)
    assert is_kept(host)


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

    host.run("mkdir /root/drive && mkdir -m 700 /home/closed")
    for flags, part in [
        ("--after 9", "does not exist"),
        ("--after 1 --chain 2", "is in chain 1"),
        ("--address 10.77.0.200", "cannot listen"),
        ("--address 127.0.0.1", "loopback"),
        ("--data-port 7001", "--data-port"),
        ("--drives '/mnt/absent*'", "/mnt/absent*"),
        ("--state /etc/passwd/state", "/etc/passwd"),
        ("--state /home/closed/state", "may not enter /home/closed"),
        ("--state /var/tmp/state", "cannot keep data in /var/tmp"),
        ("--drives /root/drive --allow-folders", "cannot keep data in /root"),
        ("--state /mnt/nvme0/state", "inside the drive"),
    ]:
        assert part in refused(host, f"{join()} {flags}")
    host.path("/mnt/nvme1/photo").write_text("mine")
    assert "/mnt/nvme1" in refused(host, join())
    host.path("/mnt/nvme1/photo").unlink()

    first.run("enfilade cluster token rotate")
    assert "fingerprint" in refused(host, join())
    stale = first.run("enfilade cluster token join").strip()
    first.run("systemctl stop enfilade")
    assert "cannot connect" in refused(host, join(stale))

    # Another cluster at the same address makes the token a foreign one.
    first.run("rm -r /etc/enfilade /var/lib/enfilade /mnt/nvme*/*")
    first.set_up(guide_command("enfilade cluster create"))
    assert "fingerprint" in refused(host, join(stale))
    host.path("/root/token").write_text(first.run("enfilade cluster token join"))
    assert "enclosure 2 is running in chain 2" in host.set_up(f"{join('-')} --chain 2 </root/token")


def test_a_host_that_is_set_up_is_never_set_up_again(network):
    host = network.create("--profile 2+1", drives=3)
    host.run("systemctl stop enfilade")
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


def add_masked_host(network):
    """Returns a new host on which `systemctl` fails until the unit is unmasked."""
    host = network.add_host()
    host.run("systemctl mask enfilade")
    return host


def continue_interrupted(host, command):
    """Interrupts a command before and after it writes the configuration, and completes it."""
    config = host.path("/etc/enfilade/node.toml")
    assert "is masked" in host.fail(f"""sh -c 'umask 077; exec "$@"' sh {command}""")
    assert host.run("stat -c %a /etc/enfilade /etc/enfilade/node.toml") == "755\n644\n"
    written = config.read_text()
    config.unlink()
    assert "is masked" in host.fail(command)
    assert config.read_text() == written
    assert "other flags" in refused(host, f"{command} --s3-port 9100")
    host.run("systemctl unmask enfilade")
    output = host.run(command)
    assert "systemd service" in output and config.read_text() == written
    assert foreign_files(host) == ""
    assert "already set up" in host.fail(command)
    return output


def test_interrupted_commands_continue_and_hand_the_node_to_systemd(network):
    first, second = add_masked_host(network), add_masked_host(network)
    create = guide_command("enfilade cluster create")
    assert "enclosure 1 is running" in continue_interrupted(first, create)
    join = network.join_command(first.run("enfilade cluster token join").strip())
    assert "enclosure 2 is running" in continue_interrupted(second, join)
    wait_for(lambda: len(drive_states(second)) == 4)


def test_a_command_continues_in_the_foreground_after_systemctl_has_failed(network):
    first, second = add_masked_host(network), add_masked_host(network)
    create = guide_command("enfilade cluster create")
    assert "is masked" in first.fail(create)
    assert "enclosure 1 is running" in first.set_up(f"{create} --foreground")
    join = network.join_command(first.run("enfilade cluster token join").strip())
    assert "is masked" in second.fail(join)
    assert "enclosure 2 is running" in second.set_up(f"{join} --foreground")
    second.interrupt()
    second.run("systemctl unmask enfilade")
    start_service(second)
    wait_for(lambda: drive_states(second) == ["healthy"] * 4)


def test_an_interrupted_join_neither_creates_a_cluster_nor_adopts_a_foreign_drive(network):
    first, host = network.create(), add_masked_host(network)
    assert "is masked" in host.fail(network.join_command())
    error = refused(host, guide_command("enfilade cluster create"))
    assert "`enfilade join` for cluster" in error
    host.run("rm /etc/enfilade/node.toml && mkdir /mnt/nvme9 && mount -t tmpfs none /mnt/nvme9")
    first.run("systemctl stop enfilade")
    shutil.copytree(first.path("/mnt/nvme0"), host.path("/mnt/nvme9"), dirs_exist_ok=True)
    start_service(first)
    assert "of enclosure 1 on jbof1): it is in service there" in host.fail(network.join_command())


def restart_after_each_loss(host, enclosures):
    """Restarts a node whose configuration lists no other: intact, and without its metadata."""
    assert host.path("/etc/enfilade/node.toml").read_text().count("[[metadata]]") == 1
    for lost in ("", "/var/lib/enfilade/meta", "/var/lib/enfilade"):
        host.run(f"systemctl stop enfilade && rm -rf {lost}")
        start_service(host)
        wait_for(lambda: has_settled(host, enclosures, replicas=3))
        assert is_kept(host)


def test_hosts_join_at_once_and_the_first_recovers_from_losing_its_state(network):
    first = network.create("--profile 2+1")
    others = [network.add_host() for _ in range(2)]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.set_up(network.join_command()), others))
    wait_for(lambda: has_settled(first, enclosures=3, replicas=3))
    store(first)
    await_replica_lists(first, {"2", "3"})
    restart_after_each_loss(first, enclosures=3)


def await_replica_lists(host, enclosures):
    lists = [host.path(f"{drive}/meta-backups/replicas.json") for drive in host.drives]
    for file in lists:
        wait_for(
            lambda file=file: file.exists() and set(json.loads(file.read_text())) == enclosures
        )


def test_the_first_host_restarts_after_its_replicas_have_moved(network):
    first = network.create("--profile 2+1")
    second, *_ = [network.join() for _ in range(3)]
    wait_for(lambda: has_settled(first, enclosures=4, replicas=3))
    store(first)
    for group in first.status()["groups"]:
        first.run(f"enfilade partition move {group['id']} --from 1 --to 4")
    wait_for(lambda: all(1 not in one["voters"] for one in second.status()["groups"]))
    await_replica_lists(first, {"2", "3", "4"})
    restart_after_each_loss(first, enclosures=4)


def test_a_repeated_join_takes_up_a_rotated_token(network):
    first, host = network.create(), add_masked_host(network)
    assert "is masked" in host.fail(network.join_command())
    first.run("enfilade cluster token rotate")
    join = network.join_command(first.run("enfilade cluster token join").strip())
    host.run(f"mkdir /etc/other && echo {'1' * 32}.{'2' * 64} >/etc/other/token")
    assert "earlier cluster" in refused(host, f"{join} --config /etc/other/node.toml")
    host.run("systemctl unmask enfilade")
    assert "enclosure 2 is running" in host.run(join)


def test_a_host_that_loses_its_place_in_the_chain_says_so(network):
    network.create()
    late, slow = add_masked_host(network), network.add_host()
    join = f"{network.join_command()} --after 1"
    assert "is masked" in late.fail(join)
    # The service waits until the test lets it start.
    hold = slow.path("/etc/systemd/system/enfilade.service.d/hold.conf")
    slow.run("mkdir /etc/systemd/system/enfilade.service.d")
    loop = "until [ -e /run/go ]; do sleep 0.1; done"
    hold.write_text(f"[Service]\nTimeoutStartSec=infinity\nExecStartPre=/bin/sh -c '{loop}'\n")
    slow.launch(join)
    wait_for(lambda: slow.service("ActiveState") == "activating")
    network.join("--after 1")
    assert "Pass --after 2" in refused(late, join)
    slow.run("touch /run/go")
    assert slow.launched.wait(TIMEOUT) == 0
    assert "another enclosure joined behind enclosure 1" in (slow.folder / "stdout").read_text()


def test_a_gateway_outlives_the_replica_that_it_joined_and_a_removed_node_stops(network):
    first = network.create("--profile 2+1")
    gateway = network.join_gateway()
    second, *_ = [network.join() for _ in range(3)]
    wait_for(lambda: has_settled(gateway, enclosures=4, replicas=3))
    store(gateway)
    second.run("enfilade enclosure drain 1")
    wait_for(lambda: second.run("enfilade enclosure remove 1 >/dev/null 2>&1; echo $?") == "0\n")
    wait_for(lambda: first.journal().count("was removed from the cluster") == 1)
    wait_for(lambda: "permanently removed from the cluster" in first.journal())
    first.power_cut()

    gateway.run("systemctl stop enfilade")
    start_service(gateway)
    assert is_kept(gateway)
    assert [one["id"] for one in gateway.status()["enclosures"]] == [2, 3, 4]


def test_a_restore_and_a_rotation_revoke_all_join_tokens(network):
    host, other = network.create("--profile 2+1", drives=3), network.add_host()

    def tokens():
        return json.loads(host.run("enfilade cluster token list --json"))

    host.run("enfilade meta backup /root/backup")
    host.run(f"enfilade cluster token revoke {tokens()[0]['id']}")
    host.run("systemctl stop enfilade && rm -r /var/lib/enfilade/meta")
    host.run("enfilade meta restore /root/backup --config /etc/enfilade/node.toml")
    start_service(host)
    finish = "enfilade meta restore finish --allow-lost-writes >/dev/null 2>&1; echo $?"
    wait_for(lambda: host.run(finish) == "0\n")
    assert "revoked" in refused(other, network.join_command())

    host.run("enfilade cluster token join && enfilade cluster token rotate")
    assert tokens() == []
