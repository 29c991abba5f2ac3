"""The package under systemd. The tests share one machine, and each leaves its cluster healthy."""

import json
import os
import re
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError
from guest import DRIVES, start, wait_for
from load import Load

HERE = Path(__file__).parent
TCP, RDMA = "OVER-tcp", "OVER-rdma"
NQN = "nqn.2026-01.test:tcp"
NVMET = "/sys/kernel/config/nvmet"
# A busy host can pause the machine for longer than the default keep-alive timeout.
DISCOVERY = """\
--transport=tcp --traddr=10.9.0.1 --trsvcid=4420 --keep-alive-tmo=120 --hdr-digest --data-digest
--transport=rdma --traddr=10.9.0.2 --trsvcid=4420 --keep-alive-tmo=120
"""


@pytest.fixture(scope="module")
def guest(tmp_path_factory):
    folder = tmp_path_factory.mktemp("enclosure")
    package = [HERE.parents[1] / "scripts/package.sh", os.environ["ENFILADE"], folder, "deb"]
    subprocess.run(package, check=True)
    files = {"enfilade.deb": next(folder.glob("*.deb")), "target.sh": HERE / "target.sh"}
    with start(folder, "amd64", files) as guest:
        try:
            guest.run("dpkg --install /root/enfilade.deb")
            # Small volumes soon reach a new drive.
            flags = "--format --address 10.0.2.15 --volume-target 1MiB"
            flags += " --plaintext-from 10.0.2.2"
            guest.run(f"enfilade cluster create --drives '/dev/nvme[0-6]n1' {flags}")
            guest.run(f"echo '{DISCOVERY}' >/etc/nvme/discovery.conf")
            guest.run("/root/target.sh && nvme connect-all && udevadm settle && sync")
            yield guest
        finally:
            (folder / "journal.log").write_text(guest.run("journalctl --output short-precise"))


@pytest.fixture(scope="module")
def objects(guest):
    load = Load(guest)
    for _ in range(12):
        load.write()
    return load


@pytest.fixture
def load(guest, objects):
    """After a test, the cluster must heal and return every object, and never have crashed."""
    yield objects
    await_health(guest)
    objects.verify_all()
    for unit in ("enfilade", "enfilade-drives"):
        state = guest.run(f"systemctl show {unit} --property NRestarts,ActiveState")
        assert set(state.split()) == {"NRestarts=0", "ActiveState=active"}, unit


def await_health(guest):
    wait_for(lambda: guest.attempt("enfilade status --check")[0] == 0)


def drives(guest):
    """Returns the drives by serial number."""
    return {(one["hardware"] or {}).get("serial"): one for one in guest.query("drive list")}


def await_state(guest, serial, *states):
    return wait_for(lambda: (one := drives(guest)[serial])["state"] in states and one)


def await_data(guest, load, serial):
    """Waits until reads of recent objects reach the drive."""

    def is_read():
        before = guest.sectors_read(serial)
        for number in range(load.count)[-12:]:
            load.verify(number)
        return guest.sectors_read(serial) > before + 256

    wait_for(is_read)


def assert_named(guest, serial):
    """Checks that the checks fail, and that all reports send a technician to the right bay."""
    place = f"on jbof-amd64, bay {DRIVES[serial]}, serial {serial}"
    assert place in drives(guest)[serial]["description"]
    assert place in guest.fail("enfilade status --check")
    assert place in guest.fail("enfilade doctor")

    def is_recorded():
        events = guest.query("events --limit 10000")["events"]
        return any(place in one["message"] and one["severity"] != "info" for one in events)

    wait_for(is_recorded)


def lit_bays(guest):
    lines = guest.run("grep . /sys/bus/pci/slots/*/attention")
    return [int(bay) for bay in re.findall(r"(\d+)/attention:[^0]", lines)]


def swap(guest, old, new):
    """Puts a blank drive into the bay of a pulled one."""
    before = drives(guest)[old]
    guest.insert(DRIVES[old], new)
    replaced = guest.query(f"drive replace {old} {guest.device(new)} --format")
    after = drives(guest)[new]
    assert (replaced["old"], replaced["drive"]) == (before["id"], after["id"])
    assert (after["state"], after["slot"]) == ("healthy", before["slot"])
    assert after["hardware"]["bay"] == str(DRIVES[old])
    mounts = guest.run("findmnt --fstab --output SOURCE")
    assert after["hardware"]["file_system"] in mounts
    assert before["hardware"]["file_system"] not in mounts


def add(guest, serial):
    if serial not in drives(guest):
        guest.run(f"enfilade drive add {guest.device(serial)} --format")
    drive = drives(guest)[serial]
    assert drive["state"] == "healthy"
    return drive


@contextmanager
def second_host(guest):
    """Connects to the NVMe/TCP target under another NQN, and yields that controller."""
    target = f"--transport=tcp --traddr=10.9.0.1 --trsvcid=4420 --nqn={NQN} --keep-alive-tmo=120"
    host = "--hostnqn=nqn.2026-01.test:other --hostid=00000000-0000-4000-8000-0000000000ff"
    name = json.loads(guest.run(f"nvme connect {target} {host} --output-format=json"))["device"]
    wait_for(lambda: guest.attempt(f"ls -d /sys/class/nvme/{name}/nvme*n*")[0] == 0)
    yield f"/dev/{name} --namespace-id=1"
    guest.run(f"nvme disconnect --device={name}")


def await_reservation(guest):
    """Checks that this host reserves the NVMe/TCP drive, and that a second one cannot write."""
    report = f"nvme resv-report {guest.device(TCP)} --eds --output-format=json"
    wait_for(lambda: json.loads(guest.run(report))["rtype"] == 1)
    with second_host(guest) as controller:
        write = "--opcode=1 --write --data-len=4096 --input-file=/dev/zero"
        assert "Reservation Conflict" in guest.fail(f"nvme io-passthru {controller} {write}")


@contextmanager
def target_down(guest):
    guest.run(f"rm {NVMET}/ports/1/subsystems/{NQN}")
    yield
    guest.run(f"ln -s {NVMET}/subsystems/{NQN} {NVMET}/ports/1/subsystems")


def test_each_drive_is_listed_with_its_bay_and_health(guest, load):
    wait_for(lambda: all(one["health"] for one in guest.query("drive list")))
    listed = drives(guest)
    assert {serial: int(one["hardware"]["bay"]) for serial, one in listed.items()} == DRIVES
    for serial, one in listed.items():
        hardware, health = one["hardware"], one["health"]
        assert (hardware["model"], hardware["transport"]) == ("QEMU NVMe Ctrl", "pcie")
        assert hardware["device"] == guest.device(serial)
        assert (health["critical_warning"], health["temperature_celsius"]) == (0, 50)
        assert guest.metric("drive_info", f'serial="{serial}"', f'bay="{DRIVES[serial]}"') == 1
    guest.run("enfilade doctor")


def test_a_reinserted_drive_is_served_again(guest, load):
    with load.running():
        await_data(guest, load, "SN-D")
        before = drives(guest)["SN-D"]
        guest.pull("SN-D")
        await_state(guest, "SN-D", "failing", "gone")
        assert_named(guest, "SN-D")
        load.progress()
        load.verify_all()

        guest.insert(DRIVES["SN-D"], "SN-D")
        after = await_state(guest, "SN-D", "healthy")
        assert after["id"] == before["id"]
        await_data(guest, load, "SN-D")


def test_a_pulled_drive_is_located_and_replaced(guest, load):
    with load.running():
        await_data(guest, load, "SN-C")
        guest.pull("SN-C")
        await_state(guest, "SN-C", "failing", "gone")
        assert_named(guest, "SN-C")
        assert lit_bays(guest) == []
        guest.run("enfilade drive locate SN-C")
        assert lit_bays(guest) == [DRIVES["SN-C"]]
        guest.run("enfilade drive locate SN-C --off")
        assert lit_bays(guest) == []

        swap(guest, "SN-C", "SN-H")
        await_data(guest, load, "SN-H")


def test_a_drive_that_predicts_its_failure_is_drained(guest, load):
    with load.running():
        await_data(guest, load, "SN-E")
        guest.warn("SN-E", 0x5)
        wait_for(lambda: drives(guest)["SN-E"]["draining"])
        drive = drives(guest)["SN-E"]
        assert drive["predicts_failure"]
        assert (drive["health"]["critical_warning"], len(drive["warnings"])) == (0x5, 2)
        assert guest.metric("drive_predicts_failure", drive["id"]) == 1
        assert f"bay {DRIVES['SN-E']}, serial SN-E" in guest.fail("enfilade doctor")
        wait_for(lambda: drives(guest)["SN-E"]["shards"] == 0)
        await_health(guest)
        assert any("serial SN-E" in one["problem"] for one in guest.query("status")["findings"])

        guest.pull("SN-E")
        await_state(guest, "SN-E", "failing", "gone")
        swap(guest, "SN-E", "SN-I")
        load.progress()


def test_medium_errors_are_decoded_and_the_drive_is_rebuilt(guest, load):
    with load.running():
        await_data(guest, load, "SN-F")
        extents = guest.run(f"xfs_bmap {drives(guest)['SN-F']['folder']}/shards/*.log")
        ranges = re.findall(r": (\d+)\.\.(\d+)", extents)
        decoded = guest.metric("gateway_degraded_stripes_total")
        guest.damage("SN-F", [one for a, b in ranges for one in range(int(a), int(b), 8)])
        load.verify_all()
        assert "critical medium error" in guest.run("dmesg")
        assert guest.metric("gateway_degraded_stripes_total") > decoded
        await_state(guest, "SN-F", "failing")

        guest.run("enfilade drive fail SN-F")
        wait_for(lambda: drives(guest)["SN-F"]["shards"] == 0)
        guest.pull("SN-F")
        swap(guest, "SN-F", "SN-J")
        load.progress()


def test_a_namespace_that_another_host_has_reserved_is_refused(guest, load):
    device = guest.device(TCP)
    with second_host(guest) as controller:
        guest.run(f"nvme resv-register {controller} --nrkey=7 --rrega=0")
        guest.run(f"nvme resv-acquire {controller} --crkey=7 --rtype=1 --racqa=0")
    assert "reserved by another host" in guest.fail(f"enfilade drive add {device} --format")
    assert TCP not in drives(guest)
    with second_host(guest) as controller:
        guest.run(f"nvme resv-register {controller} --crkey=7 --rrega=1")


def test_a_target_without_reservations_gets_a_warning(guest, load):
    output = guest.run(f"enfilade drive add {guest.device(RDMA)} --format 2>&1")
    assert "warning: cannot reserve" in output and "resv_enable" in output


@pytest.mark.parametrize(("serial", "transport"), [(TCP, "tcp"), (RDMA, "rdma")])
def test_a_fabric_namespace_is_added_and_used(guest, load, serial, transport):
    with load.running():
        hardware = add(guest, serial)["hardware"]
        assert (hardware["transport"], hardware["bay"]) == (transport, None)
        assert "_netdev" in guest.run(f"grep {hardware['file_system']} /etc/fstab")
        await_data(guest, load, serial)


def test_a_second_host_cannot_write(guest, load):
    add(guest, TCP)
    await_reservation(guest)


def test_a_lost_target_stalls_neither_requests_nor_a_restart(guest, load):
    add(guest, TCP)
    with load.running():
        await_data(guest, load, TCP)
    guest.run("echo 2 >/proc/sys/vm/drop_caches")
    with target_down(guest):
        with load.running():
            load.verify_all()
            assert "has not responded" in await_state(guest, TCP, "failing")["reason"]
            assert f"serial {TCP}" in guest.fail("enfilade doctor")
            load.progress()
        guest.run("systemctl restart enfilade")
        guest.await_node()
        with load.running():
            load.progress()
            load.verify_all()
    with load.running():
        await_state(guest, TCP, "healthy")
        await_data(guest, load, TCP)


def test_a_target_that_the_kernel_has_given_up_is_connected_again(guest, load):
    add(guest, TCP)
    controller = Path(guest.run(f"grep -l {NQN} /sys/class/nvme/*/subsysnqn").strip()).parent
    guest.run(f"echo 10 >{controller}/ctrl_loss_tmo")
    with load.running():
        with target_down(guest):
            wait_for(lambda: guest.attempt(f"grep {NQN} /sys/class/nvme/*/subsysnqn")[0] != 0)
            await_state(guest, TCP, "failing", "gone")
            load.progress()
        await_state(guest, TCP, "healthy")
        await_data(guest, load, TCP)
    await_reservation(guest)


def test_a_reset_loses_no_object_and_no_drive(guest, load):
    def serving():
        listed = drives(guest).items()
        return {(serial, one["id"]) for serial, one in listed if one["state"] == "healthy"}

    for serial in (TCP, RDMA):
        add(guest, serial)
    before = serving()
    assert len(before) == len(DRIVES) + 2
    boot = guest.run("cat /proc/sys/kernel/random/boot_id")
    with pytest.raises((BotoCoreError, ClientError)), load.running(pause=0):
        load.progress()
        guest.reset()
    assert guest.run("cat /proc/sys/kernel/random/boot_id") != boot

    # The targets come up after the node, and have forgotten their reservations.
    guest.await_node()
    guest.run("/root/target.sh")
    await_health(guest)
    wait_for(lambda: serving() == before)
    load.verify_all()
    with load.running():
        load.progress()
    await_reservation(guest)
