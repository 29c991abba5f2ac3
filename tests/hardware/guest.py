"""A QEMU machine with a bay for each NVMe drive. Only its S3 and admin ports are reachable."""

import base64
import json
import os
import re
import socket
import subprocess
import tarfile
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

# Emulation on a busy machine is a hundred times slower than hardware.
TIMEOUT = 900
LAB = Path(os.environ["LAB"])
# The serial numbers and PCIe slot numbers of the drives, in the order of their PCI addresses.
DRIVES = {"SN-A": 14, "SN-B": 11, "SN-C": 17, "SN-D": 12, "SN-E": 16, "SN-F": 13, "SN-G": 15}
MACHINES = {
    "amd64": "qemu-system-x86_64 -M q35 -cpu Westmere"
    " -global ICH9-LPC.acpi-pci-hotplug-with-bridge-support=off",
    "arm64": "qemu-system-aarch64 -M virt -cpu cortex-a72",
}
# Processes start about four times faster under emulation without address randomisation.
KERNEL_FLAGS = (
    "console=ttyS0 console=ttyAMA0 quiet mitigations=off nokaslr norandmaps init_on_alloc=0"
    f" net.ifnames=0 systemd.default_device_timeout_sec={TIMEOUT}"
    f" systemd.default_timeout_start_sec={TIMEOUT}"
)


def wait_for(condition):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(2)
    return result


class Guest:
    def __init__(self, stack, folder, architecture, files):
        self.folder = folder
        root = folder / "root"
        subprocess.run(["cp", "--sparse=always", LAB / f"{architecture}.root", root], check=True)
        stack.callback(self.remove_images)
        with tarfile.open(folder / "files", "w", dereference=True) as archive:
            for name, path in files.items():
                archive.add(path, name)

        qemu = LAB / "qemu/usr"
        libraries = qemu / "lib/x86_64-linux-gnu"
        program, *machine = MACHINES[architecture].split()
        command = [libraries / "ld-linux-x86-64.so.2", "--library-path", libraries]
        command += [qemu / "bin" / program, "-L", qemu / "share/qemu", "-L", qemu / "share/seabios"]
        command += [*machine, "-kernel", LAB / f"{architecture}.kernel", "-append", KERNEL_FLAGS]
        command += ["-initrd", LAB / f"{architecture}.initramfs"]
        (self.monitor, monitor), (self.agent, agent) = (self.channel(stack) for _ in range(2))
        forwards = "hostfwd=tcp:127.0.0.1:0-:9000,hostfwd=tcp:127.0.0.1:0-:9001"
        command += f"""
            -S -accel tcg -m 3072 -nodefaults -display none -serial file:console.log
            -chardev socket,id=monitor,fd={monitor.fileno()} -mon monitor,mode=control
            -chardev socket,id=agent,fd={agent.fileno()}
            -device virtio-serial-pci -device virtserialport,chardev=agent -device virtio-rng-pci
            -drive file=root,format=raw,if=virtio,cache=unsafe
            -drive file=files,format=raw,if=virtio,readonly=on
            -netdev user,id=net,restrict=on,{forwards} -device virtio-net-pci,netdev=net,romfile=
        """.split()
        for bay in DRIVES.values():
            command += ["-device", f"pcie-root-port,id=bay{bay},chassis=1,slot={bay}"]
        environment = os.environ | {"QEMU_MODULE_DIR": str(libraries / "qemu")}
        with monitor, agent:
            descriptors = [monitor.fileno(), agent.fileno()]
            process = subprocess.Popen(command, cwd=folder, env=environment, pass_fds=descriptors)
        stack.enter_context(process)
        stack.callback(process.kill)

        assert "QMP" in self.monitor.readline()
        self.qmp("qmp_capabilities")
        table = self.qmp("human-monitor-command", {"command-line": "info usernet"})
        ports = {to: port for port, to in re.findall(r"127\.0\.0\.1 +(\d+) +\S+ +(\d+)", table)}
        self.s3, self.admin = (f"http://127.0.0.1:{ports[to]}" for to in ("9000", "9001"))

    @staticmethod
    def channel(stack):
        ours, theirs = socket.socketpair()
        stack.enter_context(ours).settimeout(TIMEOUT)
        return stack.enter_context(ours.makefile("rw")), theirs

    def remove_images(self):
        for path in [self.folder / "root", self.folder / "files", *self.folder.glob("*.img")]:
            path.unlink()

    def qmp(self, command, arguments=None):
        request = {"execute": command, "arguments": arguments or {}}
        print(json.dumps(request), file=self.monitor, flush=True)
        while "event" in (answer := json.loads(self.monitor.readline())):
            pass
        assert "return" in answer, answer
        return answer["return"]

    def boot(self):
        self.qmp("cont")
        assert self.agent.readline() == "ready\n"

    def reset(self):
        """Loses the memory of the machine, including its page cache."""
        self.qmp("system_reset")
        self.boot()

    def attempt(self, script):
        """Runs a shell script as root. Returns its exit status, output and error output."""
        print(base64.b64encode(script.encode()).decode(), file=self.agent, flush=True)
        status, *outputs = self.agent.readline().split(",")
        stdout, stderr = (base64.b64decode(one).decode(errors="replace") for one in outputs)
        with (self.folder / "commands.log").open("a") as log:
            print(time.strftime("%T"), f"$ {script}\n{stdout}{stderr}[{status}]", file=log)
        return int(status), stdout, stderr

    def run(self, script):
        """Runs a shell script in which every command must succeed, and returns its output."""
        status, stdout, stderr = self.attempt(script)
        assert status == 0, f"{script}\n{stdout}{stderr}"
        return stdout

    def fail(self, script):
        """Runs a shell script that must exit with 1, and returns both of its outputs."""
        status, stdout, stderr = self.attempt(script)
        assert status == 1, f"{script}\n{stdout}{stderr}"
        return stdout + stderr

    def query(self, command):
        return json.loads(self.run(f"enfilade {command} --json"))

    def keys(self):
        """Returns the root user and password."""
        lines = self.run("cat /etc/enfilade/credentials").splitlines()
        return tuple(line.split("=", 1)[1] for line in lines)

    def get(self, path, keys=None):
        """Returns a page of the admin port, or None if the request fails."""
        direct = build_opener(ProxyHandler({}))
        if keys:
            login = base64.b64encode(":".join(keys).encode()).decode()
            direct.addheaders.append(("Authorization", f"Basic {login}"))
        with suppress(OSError), direct.open(self.admin + path, timeout=60) as response:
            return response.read().decode()
        return None

    def await_node(self):
        wait_for(lambda: self.get("/health/ready") is not None)

    def metric(self, name, *labels):
        """Returns the value of the only series that has these labels."""
        lines = re.findall(rf"(?m)^enfilade_{name}[{{ ].*", self.get("/metrics", self.keys()))
        (line,) = (line for line in lines if all(label in line for label in labels))
        return float(line.split()[-1])

    def insert(self, bay, serial):
        """Inserts a drive, which is blank if its serial number is new."""
        image = self.folder / f"{serial}.img"
        if not image.exists():
            image.touch()
            os.truncate(image, 2 << 30)
            file = {"driver": "file", "filename": str(image), "cache": {"no-flush": True}}
            self.qmp("blockdev-add", file | {"node-name": f"file-{serial}"})
            self.qmp("blockdev-add", self.medium(serial, f"file-{serial}"))
        device = {"driver": "nvme", "id": serial, "serial": serial, "drive": f"medium-{serial}"}
        self.qmp("device_add", device | {"bus": f"bay{bay}"})

    def pull(self, serial):
        self.qmp("device_del", {"id": serial})
        present = {"path": "/machine/peripheral"}
        wait_for(lambda: serial not in [one["name"] for one in self.qmp("qom-list", present)])

    def device(self, serial):
        """Waits for a drive, and returns its device. The numbers change with each insertion."""
        script = f"grep -l '^{serial} *$' /sys/block/nvme*/device/serial"
        # Each path to a fabric namespace also has a hidden device, such as nvme7c7n1.
        found = wait_for(lambda: re.search(r"nvme\d+n\d+", self.attempt(script)[1]))
        return f"/dev/{found[0]}"

    def sectors_read(self, serial):
        name = Path(self.device(serial)).name
        return int(self.run(f"cat /sys/block/{name}/stat").split()[2])

    def warn(self, serial, bits):
        """Sets the critical warning of the SMART log."""
        target = {"path": f"/machine/peripheral/{serial}", "property": "smart_critical_warning"}
        self.qmp("qom-set", target | {"value": bits})

    @staticmethod
    def medium(serial, file):
        return {"driver": "raw", "node-name": f"medium-{serial}", "file": file}

    def damage(self, serial, sectors):
        """Fails every read of these 512-byte sectors with an unrecovered read error."""
        rule = {"event": "read_aio", "iotype": "read", "errno": 5}
        node = {"driver": "blkdebug", "node-name": f"bad-{serial}", "image": f"file-{serial}"}
        rules = [rule | {"sector": sector} for sector in sectors]
        self.qmp("blockdev-add", node | {"inject-error": rules})
        self.qmp("blockdev-reopen", {"options": [self.medium(serial, f"bad-{serial}")]})


@contextmanager
def start(folder, architecture, files):
    """Boots a machine with a blank drive in each bay, and `files` (name: path) in /root."""
    with ExitStack() as stack:
        guest = Guest(stack, folder, architecture, files)
        for serial, bay in DRIVES.items():
            guest.insert(bay, serial)
        guest.boot()
        guest.run("tar -x -f /dev/vdb -C /root")
        yield guest
