"""Hosts for deployment tests: containers with their own systemd, on one bridge. They need root.

Each host has an overlay as its root file system, and empty file systems at /mnt/nvme*; see host.sh.
The commands that install the package and set the host up are taken from the deployment guide.
DEB names the package. Without it, the program under test is packaged.
"""

import atexit
import ctypes
import functools
import json
import os
import random
import re
import shutil
import signal
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Event
from urllib.request import urlopen

import boto3
from botocore.config import Config
from capabilities import require

from cluster import TIMEOUT, run, wait_for

ROOT = Path(__file__).parents[2]
GUIDE = ROOT / "docs/operations/deployment.md"
SCRIPT = Path(__file__).with_name("host.sh")
CLONE_NEWNET = 0x40000000


def guide_command(start):
    """Returns the first command of the deployment guide that begins with `start`."""
    return re.search(rf"^({re.escape(start)} .*?)( +#.*)?$", GUIDE.read_text(), re.MULTILINE)[1]


@functools.cache
def package():
    if given := os.environ.get("DEB"):
        return Path(given).resolve()
    folder = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, folder)
    run(ROOT / "scripts/package.sh", os.environ["ENFILADE"], folder, "deb")
    return next(folder.glob("*.deb"))


def own_cgroup():
    """Returns the folder of this process in the unified hierarchy, if it is writable."""
    mount = re.search(r"^\S+ (\S+) cgroup2 rw", Path("/proc/mounts").read_text(), re.MULTILINE)
    own = re.search(r"^0::(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    return mount and own and Path(mount[1] + own[1])


def remove_cgroup(cgroup):
    wait_for(lambda: "populated 0" in (cgroup / "cgroup.events").read_text())
    for folder, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(folder)


def child_of(process):
    """Returns the pid of the program that `unshare` or `nsenter` has forked."""

    def children():
        return run("sh", "-c", f"pgrep --parent {process.pid} || true")

    wait_for(lambda: process.poll() is not None or children())
    assert process.poll() is None
    return int(children())


class Host:
    def __init__(self, stack, folder, number, drives):
        self.name = f"jbof{number}"
        self.address = f"10.77.0.{number}"
        self.s3 = f"https://{self.address}:9000"
        self.admin = f"https://{self.address}:9001"
        self.drives = [f"/mnt/nvme{slot}" for slot in range(drives)]
        self.folder = folder / self.name
        self.disks = self.folder / "disks"
        # The parent of the host's systemd, and the pid of that systemd, while the host is on.
        self.power = self.pid = None
        # The process that `launch` has started.
        self.launched = None
        # The output of the command that has set up the host.
        self.output = None
        self.disks.mkdir(parents=True)
        self.cgroup = Path(tempfile.mkdtemp(prefix="enfilade-test-", dir=own_cgroup()))
        self.cgroup.chmod(0o755)
        stack.callback(remove_cgroup, self.cgroup)
        unshare = ["unshare", "--net", "--uts", "--mount", "--propagation", "private"]
        build = ["sh", SCRIPT, "build", self.disks, self.name, str(drives), package()]
        holder = subprocess.Popen([*unshare, *build], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.holder = str(stack.enter_context(holder).pid)
        stack.callback(self.power_cut)
        assert holder.stdout.readline() == b"built\n"
        pair = ["type", "veth", "peer", "name", "eth0", "netns", self.holder]
        run("ip", "link", "add", "name", self.name, "up", "master", "switch", *pair)
        self.boot()
        self.run(f"ip address add {self.address}/24 dev eth0 && ip link set eth0 up")
        self.run(f"cd /root && {guide_command('apt install')}")

    def boot(self):
        """Starts the host's systemd, and waits until that has started the enabled units."""
        join = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', self.cgroup]
        enter = ["nsenter", "--target", self.holder, "--net", "--uts", "--mount"]
        unshare = ["unshare", "--pid", "--ipc", "--cgroup", "--mount", "--kill-child"]
        command = [*join, *enter, *unshare, "sh", SCRIPT, "boot", self.disks]
        self.power = subprocess.Popen(command, stdin=subprocess.DEVNULL)
        self.pid = child_of(self.power)
        # Until it runs systemd, the process may still have this machine's root file system.
        name = Path(f"/proc/{self.pid}/comm")
        wait_for(lambda: self.power.poll() is not None or name.read_text() == "systemd\n")
        assert self.power.poll() is None
        wait_for(self.path("/run/systemd/private").exists)
        wait_for(lambda: self.run("systemctl is-active multi-user.target || true") == "active\n")

    def shut_down(self):
        self.switch_off(signal.SIGRTMIN + 4)

    def power_cut(self):
        """Kills all processes of the host. Its file systems keep even the unsynced writes."""
        self.switch_off(signal.SIGKILL)

    def switch_off(self, number):
        if not self.power:
            return
        if self.pid and self.power.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)
        self.power.wait(TIMEOUT)
        if self.launched:
            self.launched.wait(TIMEOUT)
        self.power = self.pid = None
        remove_cgroup(self.cgroup)
        self.cgroup.mkdir()

    def shell(self, line):
        assert self.pid, f"{self.name} is off"
        enter = [
            "nsenter",
            "--target",
            str(self.pid),
            "--net",
            "--uts",
            "--mount",
            "--pid",
            "--ipc",
        ]
        return [*enter, "env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "sh", "-c", line]

    def path(self, path):
        """Returns a path under which the test sees a file of this host."""
        return Path(f"/proc/{self.pid}/root{path}")

    def run(self, line):
        """Runs a shell command that must succeed, and returns its output."""
        return run(*self.shell(line))

    def fail(self, line):
        """Runs a command that must exit with 1, and returns its error output."""
        shell = self.shell(f"exec {line}")
        done = subprocess.run(shell, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert done.returncode == 1, done.stdout + done.stderr
        return done.stderr

    def launch(self, line, pasted=""):
        """Starts a command with `pasted` as its input, and does not wait for it."""
        with (self.folder / "stdout").open("w") as out, (self.folder / "stderr").open("a") as err:
            self.launched = subprocess.Popen(
                self.shell(f"exec {line}"), stdin=subprocess.PIPE, stdout=out, stderr=err
            )
        with self.launched.stdin as keyboard:
            keyboard.write(pasted.encode())

    def set_up(self, line, pasted=""):
        """Runs `cluster create` or `join`, and returns its output once the node runs."""
        self.launch(line, pasted)
        stdout = self.folder / "stdout"
        if "--foreground" in line:
            wait_for(lambda: self.launched.poll() is not None or "running" in stdout.read_text())
            assert self.launched.poll() is None, (self.folder / "stderr").read_text()
        else:
            status = self.launched.wait(TIMEOUT)
            assert status == 0, (self.folder / "stderr").read_text() + self.journal()
        self.output = stdout.read_text()
        return self.output

    def interrupt(self):
        """Stops the command that `launch` has started, which must exit with 0."""
        os.kill(child_of(self.launched), signal.SIGTERM)
        assert self.launched.wait(TIMEOUT) == 0

    def journal(self):
        """Returns the log of the service since the host has booted."""
        return self.run("journalctl --unit enfilade --output cat")

    def service(self, name):
        """Returns a property of the service."""
        return self.run(f"systemctl show enfilade --value --property {name}").strip()

    def await_node(self):
        """Waits until the node is ready for requests."""

        def is_ready():
            with suppress(OSError), urlopen(f"http://{self.address}:9001/health/ready", timeout=10):
                return True
            return False

        wait_for(is_ready)

    def status(self):
        return json.loads(self.run("enfilade status --json"))

    def keys(self):
        """Returns the root user and password."""
        changed = self.path("/var/lib/enfilade/credentials")
        file = changed if changed.exists() else self.path("/etc/enfilade/credentials")
        return tuple(line.split("=", 1)[1] for line in file.read_text().splitlines())

    def save_authority(self):
        """Saves the cluster's certificate authority for the clients of all hosts."""
        file, draft = self.folder.with_name("enfilade-ca.crt"), self.folder / "ca.crt"
        draft.write_text(self.run("enfilade security ca"))
        return draft.replace(file)

    def operate(self, line, keys=None):
        """Runs a shell command outside the hosts, with the settings that `security ca` prints."""
        authority, (user, password) = self.save_authority(), keys or self.keys()
        exports = re.findall(r"^# +(export .*)$", authority.read_text(), re.MULTILINE)
        env = {
            "ENFILADE_ACCESS_KEY": user,
            "ENFILADE_SECRET_KEY": password,
            "AWS_ACCESS_KEY_ID": user,
            "AWS_SECRET_ACCESS_KEY": password,
            "AWS_DEFAULT_REGION": "us-east-1",
        }
        programs = ['enfilade() { "$ENFILADE" "$@"; }', 'aws() { command "$AWS" "$@"; }']
        script = "\n".join(['cd "$0"', *programs, *exports, line])
        return run("sh", "-ec", script, authority.parent, env=env)

    def client(self, keys=None, **config):
        user, password = keys or self.keys()
        return boto3.client(
            "s3",
            endpoint_url=self.s3,
            verify=str(self.save_authority()),
            region_name="us-east-1",
            aws_access_key_id=user,
            aws_secret_access_key=password,
            config=Config(**config),
        )


class Network:
    def __init__(self, stack, folder):
        self.stack, self.folder = stack, folder
        self.hosts = []
        # The join token that `cluster create` has printed.
        self.token = None

    def add_host(self, drives=2):
        """Returns a new host on which only the package is installed."""
        self.hosts.append(Host(self.stack, self.folder, len(self.hosts) + 1, drives))
        return self.hosts[-1]

    def create(self, flags="", drives=2):
        """Returns a new host that has created a cluster."""
        host = self.add_host(drives)
        output = host.set_up(f"{guide_command('enfilade cluster create')} {flags}")
        self.token = re.search(r"^ +(enfj\S+)$", output, re.MULTILINE)[1]
        return host

    def join_command(self, token=None):
        """Returns the guide's command with the token as an argument."""
        return guide_command("enfilade join").replace(" - ", f" {token or self.token} ")

    def join(self, flags="", drives=2, token=None):
        """Returns a new host that has joined the cluster."""
        host = self.add_host(drives)
        host.set_up(f"{guide_command('enfilade join')} {flags}", f"{token or self.token}\n")
        return host

    def join_gateway(self):
        """Returns a new host without drives that has joined the cluster."""
        host = self.add_host(drives=0)
        host.set_up("enfilade join - --gateway", f"{self.token}\n")
        return host


@contextmanager
def start(folder):
    """Moves the calling thread to a new network, along with the threads and processes it starts.

    Servers that were started earlier, such as the `server` fixture, are unreachable meanwhile.
    """
    require("containers")
    libc = ctypes.CDLL(None, use_errno=True)
    with ExitStack() as stack:
        original = stack.enter_context(open("/proc/thread-self/ns/net"))
        assert libc.unshare(CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        stack.callback(libc.setns, original.fileno(), CLONE_NEWNET)
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "name", "switch", "up", "type", "bridge")
        run("ip", "address", "add", "10.77.0.254/24", "dev", "switch")
        yield Network(stack, folder)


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
def verified_load(writer, reader, keys=None):
    """Writes through one host and reads through another, without retries. Yields the keys."""
    put, get = (host.client(keys, retries={"total_max_attempts": 1}) for host in (writer, reader))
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
