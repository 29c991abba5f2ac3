"""The ARM binary on an ARM kernel, without systemd."""

import os

from guest import DRIVES, start, wait_for
from load import Load


def test_objects_are_read_after_the_loss_of_a_drive(tmp_path):
    with start(tmp_path, "arm64", {"enfilade": os.environ["ARM_ENFILADE"]}) as guest:
        assert guest.run("uname -m") == "aarch64\n"
        devices = " ".join(guest.device(serial) for serial in DRIVES)
        guest.run("mv /root/enfilade /usr/bin && touch /etc/fstab")
        create = f"enfilade cluster create --drives {devices} --format --address 10.0.2.15"
        guest.run(f"{create} --plaintext-from 10.0.2.2 --foreground >/dev/console 2>&1 &")
        guest.await_node()
        load = Load(guest)
        for _ in range(12):
            load.write()

        # Not every drive holds data fragments.
        before = {serial: guest.sectors_read(serial) for serial in DRIVES}
        load.verify_all()
        serial = max(DRIVES, key=lambda serial: guest.sectors_read(serial) - before[serial])
        decoded = guest.metric("gateway_degraded_stripes_total")
        folder = guest.run(f"grep '^{guest.device(serial)} ' /proc/mounts").split()[1]
        guest.pull(serial)

        load.verify_all()
        assert guest.metric("gateway_degraded_stripes_total") > decoded
        load.write()
        load.verify(load.count - 1)

        def lost():
            return [one for one in guest.query("drive list") if one["state"] in ("failing", "gone")]

        assert [one["folder"] for one in wait_for(lost)] == [folder]
