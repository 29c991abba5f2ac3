"""The .deb, the tarball and the container files.

The tests package the program under test, unless DIST names the output folder of `make dist`. Those
that install a package need root. They work in an overlay of this machine's root file system, in
private mount and network namespaces, where the checkout is hidden.
"""

import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import tarfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import hosts
import monitoring
import pytest

import cluster
from cluster import run, wait_for

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "scripts/package.sh"
BODY = os.urandom(3 << 20)
SMALL = ["--drives", "1", "--drive-capacity", "256MiB"]
SECRETS = cluster.LOGIN | {"GRAFANA_PASSWORD": "a-password-of-grafana"}

# Runs in the new mount namespace, which lasts until standard input closes.
BOOT = """
mount -t tmpfs none "$1"
cd "$1"
mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
mount -t proc proc root/proc
mount --rbind /dev root/dev
mount --rbind /sys root/sys
mkdir -p "root$2"
for folder in "$2" /run /mnt; do mount -t tmpfs -o mode=755 none "root$folder"; done
rm -rf root/etc/enfilade root/var/lib/enfilade root/var/log/enfilade root/etc/dpkg/dpkg.cfg.d/*
echo booted
exec cat
"""

ENABLED = "/etc/systemd/system/multi-user.target.wants/enfilade.service"
RECORDING_SYSTEMCTL = '#!/bin/sh\necho "$*" >>/run/systemctl.log\n'


class Machine:
    def __init__(self, pid, folder):
        self.pid, self.folder = pid, folder
        self.root = folder / "private/root"

    def shell(self, line):
        enter = ["nsenter", "--target", str(self.pid), "--mount", "chroot", str(self.root)]
        path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        return [*enter, "env", path, "sh", "-ec", line]

    def run(self, line):
        return run(*self.shell(line))

    def path(self, path):
        """Returns a path under which the test sees a file of this machine."""
        return Path(f"/proc/{self.pid}/root{self.root}{path}")

    def copy(self, source, path):
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, self.path(path))

    def install_deb(self, deb):
        self.copy(deb, "/run/package.deb")
        return self.run("dpkg --install /run/package.deb")

    def install_tarball(self, tarball):
        self.copy(tarball, f"/run/{tarball.name}")
        guide = (ROOT / "docs/operations/install.md").read_text()
        self.run("cd /run; " + re.search(r"^sudo (tar .*)$", guide, re.MULTILINE)[1])

    def enable_unit(self, unit):
        """Replaces systemd with a script, and returns the file in which it records its calls."""
        self.run(f"mkdir -p /run/systemd/system {Path(ENABLED).parent}; ln -sf {unit} {ENABLED}")
        self.path("/usr/local/sbin/systemctl").write_text(RECORDING_SYSTEMCTL)
        self.path("/usr/local/sbin/systemctl").chmod(0o755)
        return self.path("/run/systemctl.log")

    @contextmanager
    def serve(self, name, line, is_ready):
        """Runs a shell command from when `is_ready` accepts its output until the block ends."""
        folder = self.folder / name
        folder.mkdir()
        with cluster.background(self.shell(f"{line} 2>&1"), folder, is_ready, SECRETS) as process:
            yield process

    def start_unit(self, name, unit):
        """Runs the unit's command as the unit's user, without systemd."""
        keys = dict(re.findall(r"^(\w+)=(.*)$", self.path(unit).read_text(), re.MULTILINE))
        line = f"exec {as_user(keys['User'], keys['Group'])} {keys['ExecStart']}"
        return self.serve(name, line, lambda _: is_ready())


def as_user(user, group):
    return f"setpriv --reuid {user} --regid {group} --clear-groups --no-new-privs"


def is_ready():
    try:
        monitoring.get("http://127.0.0.1:9001/health/ready")
    except (AssertionError, OSError):
        return False
    return True


class DefaultPorts(cluster.Server):
    def run_file(self):
        return {"s3": "127.0.0.1:9000", "admin": "127.0.0.1:9001"}


def store(server):
    s3 = server.client("s3")
    s3.create_bucket(Bucket="kept")
    s3.put_object(Bucket="kept", Key="object", Body=BODY)


def fetch(server):
    return server.client("s3").get_object(Bucket="kept", Key="object")["Body"].read()


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    if "DIST" in os.environ:
        yield Path(os.environ["DIST"])
        return
    folder = tmp_path_factory.mktemp("dist")
    run(PACKAGE, os.environ["ENFILADE"], folder)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture
def deb(dist):
    return max(dist.glob(f"enfilade_*_{run('dpkg', '--print-architecture').strip()}.deb"))


@pytest.fixture
def tarball(dist):
    return max(dist.glob(f"enfilade-*-{platform.machine()}-linux.tar.gz"))


@pytest.fixture
def machine(tmp_path):
    (tmp_path / "private").mkdir()
    boot = ["sh", "-euc", BOOT, "boot", tmp_path / "private", ROOT]
    with hosts.start(tmp_path), ExitStack() as stack:
        unshare = ["unshare", "--mount", "--propagation", "private"]
        holder = subprocess.Popen([*unshare, *boot], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        stack.enter_context(holder)
        assert holder.stdout.readline() == b"booted\n"
        yield Machine(holder.pid, tmp_path)


def test_the_program_alone_stores_and_fetches(tmp_path, monkeypatch):
    monkeypatch.setenv("ENFILADE", shutil.copy(os.environ["ENFILADE"], str(tmp_path / "enfilade")))
    with cluster.start(tmp_path, *SMALL) as server:
        store(server)
        assert fetch(server) == BODY
    shutil.rmtree(tmp_path)


def test_the_deb_keeps_its_data_through_an_upgrade_and_a_purge(machine, deb, tmp_path):
    unit = "/usr/lib/systemd/system/enfilade.service"
    server = DefaultPorts(tmp_path, None)
    machine.install_deb(deb)
    assert machine.run("stat -c %U:%a /var/lib/enfilade /var/log/enfilade").split() == [
        "enfilade:700",
        "enfilade:750",
    ]
    machine.run("for n in 1 2 3; do mkdir /mnt/d$n; mount -t tmpfs -o size=1g none /mnt/d$n; done")
    create = "exec enfilade cluster create --drives '/mnt/d*' --address 127.0.0.1 --profile 2+1"
    with machine.serve("create", create, lambda out: "is running" in out) as node:
        store(server)
        node.terminate()
        assert node.wait() == 0

    calls = machine.enable_unit(unit)
    run(PACKAGE, os.environ["ENFILADE"], tmp_path, "deb", env={"ENFILADE_VERSION": "999.0"})
    (newer,) = tmp_path.glob("*.deb")
    with machine.start_unit("first", unit):
        assert "one at a time" in machine.install_deb(newer)
        assert calls.read_text() == "daemon-reload\n--quiet is-active enfilade.service\n"
        assert fetch(server) == BODY
    newer.unlink()

    folders = "/etc/enfilade /var/lib/enfilade /var/log/enfilade /mnt"
    listing = f"id enfilade; find {folders} -printf '%p %u %m %s %T@\\n' | sort"
    before = machine.run(listing)
    machine.run("dpkg --purge enfilade")
    assert "stop enfilade.service" in calls.read_text()
    assert not machine.path("/usr/bin/enfilade").exists()
    assert not machine.path(ENABLED).is_symlink()
    assert machine.run(listing) == before

    machine.install_deb(deb)
    with machine.start_unit("second", unit):
        assert fetch(server) == BODY


def test_shells_man_and_systemd_find_the_installed_files(machine, deb, tarball):
    def check(prefix):
        assert machine.run("command -v enfilade") == f"{prefix}/bin/enfilade\n"
        bash = (
            ". /usr/share/bash-completion/bash_completion; _completion_loader enfilade;"
            "COMP_WORDS=(enfilade cluster cr); COMP_CWORD=2; _enfilade enfilade cr cluster;"
            'echo "${COMPREPLY[@]}"'
        )
        assert machine.run(f"bash -c {shlex.quote(bash)}") == "create\n"
        fish = f"XDG_DATA_DIRS={prefix}/share fish -c 'complete -C \"enfilade join --dri\"'"
        assert machine.run(fish).startswith("--drives")
        zsh = "autoload compinit; compinit -u -D; autoload +X $_comps[enfilade]; which _enfilade"
        assert "--drives" in machine.run(f"zsh -fc {shlex.quote(zsh)}")
        assert "enfilade-join(1)" in machine.run("man enfilade")
        assert "--drives" in machine.run("man enfilade-cluster-create")
        assert (
            machine.run("systemd-analyze verify enfilade.service 2>&1 | grep enfilade || :") == ""
        )
        unit = f"{prefix}/lib/systemd/system/enfilade.service"
        assert f"ExecStart={prefix}/bin/enfilade " in machine.path(unit).read_text()
        machine.run(f"systemd-analyze security --offline=true --threshold=25 {unit}")
        for file in ("dashboards/overview.json", "prometheus/alerts.yml"):
            assert machine.path(f"{prefix}/share/enfilade/grafana/{file}").is_file()
        assert machine.path(f"{prefix}/share/doc/enfilade/docs/operations/alerts.md").is_file()

    machine.install_deb(deb)
    assert machine.run("dpkg --verify enfilade") == ""
    check("/usr")
    machine.install_tarball(tarball)
    calls = machine.enable_unit("/usr/local/lib/systemd/system/enfilade.service")
    machine.run("dpkg --purge enfilade")
    assert "stop" not in calls.read_text()
    assert machine.path(ENABLED).is_symlink()
    machine.run("userdel enfilade; systemd-sysusers enfilade.conf; id enfilade")
    check("/usr/local")


def test_the_archives_belong_to_root_and_match_their_checksums(dist, deb, tarball):
    sums = run("env", "--chdir", dist, "sha256sum", "--check", "SHA256SUMS")
    assert f"{deb.name}: OK" in sums
    assert f"{tarball.name}: OK" in sums
    entries = [line.split() for line in run("dpkg-deb", "--contents", deb).splitlines()]
    assert {entry[1] for entry in entries} == {"root/root"}
    assert {entry[0] for entry in entries} == {"drwxr-xr-x", "-rwxr-xr-x", "-rw-r--r--"}
    with tarfile.open(tarball) as archive:
        assert {(file.uid, file.gid, file.mode & 0o022) for file in archive} == {(0, 0, 0)}
    depends = run("dpkg-deb", "--field", deb, "Depends")
    assert re.search(r"libc6 \(>= 2\.\d+\).*libstdc\+\+6 \(>= \d+", depends)


def test_packaging_is_reproducible_and_refuses_other_files(tmp_path):
    first = run(PACKAGE, "/bin/true", tmp_path / "first")
    assert len(first.splitlines()) == 2
    assert run("sh", "-c", 'umask 077; "$0" "$@"', PACKAGE, "/bin/true", tmp_path / "a b") == first
    with pytest.raises(AssertionError, match="not an x86-64 or aarch64 executable"):
        run(PACKAGE, ROOT / "LICENSE", tmp_path / "refused")
    assert not (tmp_path / "refused").exists()


def compose(env):
    file = ["--file", ROOT / "compose.yaml", "--env-file", os.devnull]
    return json.loads(run(os.environ["COMPOSE"], *file, "config", "--format", "json", env=env))


def test_compose_has_no_default_secret_and_publishes_on_loopback():
    for name in SECRETS:
        with pytest.raises(AssertionError, match=name):
            compose(SECRETS | {name: ""})
    for service in compose(SECRETS)["services"].values():
        assert {port["host_ip"] for port in service["ports"]} == {"127.0.0.1"}
        for volume in service["volumes"]:
            assert volume["type"] == "volume" or Path(volume["source"]).exists()


def test_the_commands_of_the_containers_work_without_docker(machine, tarball, tmp_path):
    dockerfile = (ROOT / "Dockerfile").read_text().replace("\\\n", "")
    image = dict(re.findall(r"^([A-Z]+) (.*)$", dockerfile, re.MULTILINE))
    composed = compose(SECRETS)
    command = json.loads(image["ENTRYPOINT"]) + composed["services"]["enfilade"]["command"] + SMALL
    health = json.loads(image["HEALTHCHECK"].split("CMD")[1])
    inside = f"cd {image['WORKDIR']}; exec {as_user(*image['USER'].split(':'))}"

    machine.install_tarball(tarball)
    machine.run(image["RUN"][image["RUN"].index("useradd") :])
    # Like Docker's own addresses, that of the bridge is private, and is not loopback.
    machine.run("echo 10.77.0.254 enfilade >/etc/hosts; mkdir /run/secrets")
    for name, secret in composed["secrets"].items():
        machine.path(f"/run/secrets/{name}").write_text(SECRETS[secret["environment"]])
    machine.copy(os.environ["PROMETHEUS"], "/usr/local/bin/prometheus")
    for volume in composed["services"]["prometheus"]["volumes"]:
        if volume["type"] == "bind":
            machine.copy(volume["source"], volume["target"])
    # Debian's Prometheus is older than the image's, and than `username_file`.
    config = machine.path("/etc/prometheus/prometheus.yml")
    user = machine.path(re.search(r"username_file: (.*)", config.read_text())[1]).read_text()
    config.write_text(re.sub(r"username_file: .*", f"username: {user}", config.read_text()))
    machine.run(f"mount --bind {image['VOLUME']} {image['VOLUME']}; mount -o remount,bind,ro /")

    up = f"{inside} {shlex.join(command)}"
    monitor = "exec prometheus --config.file=/etc/prometheus/prometheus.yml"
    monitor += " --storage.tsdb.path=/run/prometheus"
    with (
        machine.serve("up", up, lambda out: "enfilade is ready" in out) as process,
        machine.serve("prometheus", monitor, lambda out: "Server is ready" in out),
    ):
        server = DefaultPorts(tmp_path, None)
        store(server)
        assert fetch(server) == BODY
        machine.run(f"{inside} {shlex.join(health)}")
        run(*machine.shell(f"{inside} enfilade status"), env=SECRETS)
        prometheus = monitoring.Prometheus("127.0.0.1:9090")
        wait_for(lambda: prometheus.query('up{job="enfilade", instance="enfilade:9001"} == 1'))
        assert prometheus.api("rules")["groups"]
        process.terminate()
        assert process.wait() == 0
