"""Hosts for deployment tests: network and mount namespaces on one bridge. They need root.

Each host has its own /etc, /run, /var/lib and /mnt, with empty file systems at /mnt/nvme*. The
commands that set it up are taken from the deployment guide.
"""

import ctypes
import json
import os
import re
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import boto3
import pytest
from botocore.config import Config

from cluster import TIMEOUT, run, wait_for

GUIDE = Path(__file__).parents[2] / "docs/operations/deployment.md"
CLONE_NEWNET = 0x40000000

# Runs in the new namespaces, which last until standard input closes.
BOOT = """
hostname "$1"
mount -t tmpfs none "$2"
mkdir "$2/upper" "$2/work" "$2/bin"
touch "$2/bin/enfilade"
mount --bind "$ENFILADE" "$2/bin/enfilade"
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$2/upper,workdir=$2/work" /etc
rm -rf /etc/enfilade
for folder in /run /var/lib /mnt; do mount -t tmpfs -o mode=755 none $folder; done
mkdir /run/bin
mount --rbind "$2/bin" /run/bin
for slot in $(seq 0 $(($3 - 1))); do
  mkdir /mnt/nvme$slot
  mount -t tmpfs -o size=1g,mode=755 none /mnt/nvme$slot
done
ip link set lo up
echo booted
exec cat
"""


def guide_command(start):
    """Returns the first command of the deployment guide that begins with `start`."""
    return re.search(rf"^({re.escape(start)} .*?)( +#.*)?$", GUIDE.read_text(), re.MULTILINE)[1]


class Host:
    def __init__(self, stack, folder, number, drives):
        self.name = f"jbof{number}"
        self.address = f"10.77.0.{number}"
        self.s3 = f"http://{self.address}:9000"
        self.admin = f"http://{self.address}:9001"
        self.drives = [f"/mnt/nvme{slot}" for slot in range(drives)]
        self.folder = folder / self.name
        # The process that `launch` has started.
        self.node = None
        (self.folder / "private").mkdir(parents=True)
        unshare = ["unshare", "--net", "--uts", "--mount", "--propagation", "private"]
        boot = ["sh", "-euc", BOOT, "boot", self.name, self.folder / "private", str(drives)]
        holder = subprocess.Popen([*unshare, *boot], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.pid = stack.enter_context(holder).pid
        stack.callback(self.kill)
        assert holder.stdout.readline() == b"booted\n"
        pair = ["type", "veth", "peer", "name", "eth0", "netns", str(self.pid)]
        run("ip", "link", "add", "name", self.name, "up", "master", "switch", *pair)
        self.run(f"ip address add {self.address}/24 dev eth0 && ip link set eth0 up")

    def shell(self, line):
        enter = ["nsenter", "--target", str(self.pid), "--net", "--uts", "--mount"]
        return [*enter, "env", f"PATH=/run/bin:{os.environ['PATH']}", "sh", "-c", line]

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

    def launch(self, line):
        """Starts a command that runs the node in the foreground."""
        with (self.folder / "stdout").open("w") as out, (self.folder / "stderr").open("a") as err:
            self.node = subprocess.Popen(self.shell(f"exec {line}"), stdout=out, stderr=err)

    def start(self, line):
        """Sets up the host, and returns the output of the command once the node runs."""
        self.launch(line)
        stdout = self.folder / "stdout"
        wait_for(lambda: self.node.poll() is not None or "is running" in stdout.read_text())
        assert self.node.poll() is None, (self.folder / "stderr").read_text()
        return stdout.read_text()

    def kill(self):
        if self.node:
            self.node.kill()
            self.node.wait()

    def status(self):
        return json.loads(self.run("enfilade status --json"))

    def keys(self):
        """Returns the root user and password."""
        lines = self.path("/etc/enfilade/credentials").read_text().splitlines()
        return tuple(line.split("=", 1)[1] for line in lines)

    def client(self, **config):
        user, password = self.keys()
        return boto3.client(
            "s3",
            endpoint_url=self.s3,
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
        """Returns a new host on which nothing is set up."""
        self.hosts.append(Host(self.stack, self.folder, len(self.hosts) + 1, drives))
        return self.hosts[-1]

    def create(self, flags="", drives=2):
        """Returns a new host that has created a cluster."""
        host = self.add_host(drives)
        output = host.start(f"{guide_command('enfilade cluster create')} {flags}")
        self.token = re.search(r"enfilade join (\S+)", output)[1]
        return host

    def join_command(self, token=None):
        return guide_command("enfilade join").replace("TOKEN", token or self.token)

    def join(self, flags="", drives=2, token=None):
        """Returns a new host that has joined the cluster."""
        host = self.add_host(drives)
        host.start(f"{self.join_command(token)} {flags}")
        return host


@contextmanager
def start(folder):
    """Moves the calling thread to a new network, along with the threads and processes it starts.

    Servers that were started earlier, such as the `server` fixture, are unreachable meanwhile.
    """
    if os.geteuid() != 0 or not shutil.which("ip"):
        pytest.skip("network namespaces need root and iproute2")
    libc = ctypes.CDLL(None, use_errno=True)
    with ExitStack() as stack:
        original = stack.enter_context(open("/proc/thread-self/ns/net"))
        if libc.unshare(CLONE_NEWNET) != 0:
            pytest.skip(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
        stack.callback(libc.setns, original.fileno(), CLONE_NEWNET)
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "name", "switch", "up", "type", "bridge")
        run("ip", "address", "add", "10.77.0.254/24", "dev", "switch")
        yield Network(stack, folder)
