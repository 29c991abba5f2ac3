"""A NAS volume behind a Samba that is a member of a Samba domain, set up as the guide says.

The controller and each member have their own namespaces, and no route to any other network.
SAMBA_DOMAIN names a folder with unpacked packages; see scripts/test-clients.sh.
"""

import os
import re
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import capabilities
import nas
from hosts import child_of

import cluster

GUIDE = Path(__file__).parents[2] / "docs/guides/nas-sharing.md"
PASSWORD = "A-password-0f-tests"
CONTROLLER = "10.78.0.1"
FIRST_ID = 100_000
USERS = ("alice", "bob")

# Every change to /etc and to Samba's folders stays in memory.
BOOT = f"""
hostname "$1"
ip link set lo up
mount -t tmpfs -o mode=755 none /run
mkdir /run/upper /run/work /run/samba
mount -t overlay overlay -o "lowerdir=$SAMBA_DOMAIN/usr:/usr" /usr
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
for folder in /var/lib/samba /var/cache/samba /var/log/samba /etc/samba; do
  mount -t tmpfs -o mode=755 none $folder
done
mkdir /var/lib/samba/private
if [ -d "$SAMBA_DOMAIN/lib" ]; then ldconfig -X "$SAMBA_DOMAIN"/lib/*; else ldconfig -X; fi
rm -f /etc/resolv.conf /etc/hosts /etc/nsswitch.conf /etc/krb5.conf
echo 'nameserver {CONTROLLER}' >/etc/resolv.conf
printf '127.0.0.1 localhost\\n%s %s.corp.test %s\\n' "$2" "$1" "$1" >/etc/hosts
printf 'passwd: files winbind\\ngroup: files winbind\\nhosts: files dns\\n' >/etc/nsswitch.conf
echo booted
exec cat
"""


def guide(kind, heading):
    """Returns the first code block of this kind below a heading of the guide."""
    pattern = rf"^## {heading}\n.*?^```{kind}\n(.*?)^```"
    return re.search(pattern, GUIDE.read_text(), re.MULTILINE | re.DOTALL)[1]


class Host:
    def __init__(self, name, address, pid):
        self.name, self.address, self.pid = name, address, str(pid)

    def shell(self, script):
        enter = ["nsenter", "--target", self.pid, "--net", "--uts", "--mount", "--pid"]
        env = ["env", "-i", "PATH=/usr/sbin:/usr/bin", f"PASSWD={PASSWORD}"]
        return [*enter, *env, "sh", "-ec", script]

    def run(self, script):
        return cluster.run(*self.shell(script))

    def attempt(self, script):
        command = self.shell(script)
        return subprocess.run(
            command, capture_output=True, text=True, timeout=cluster.TIMEOUT, check=False
        )

    def wait_for(self, script):
        cluster.wait_for(lambda: self.attempt(script).returncode == 0)

    def path(self, path):
        return Path(f"/proc/{self.pid}/root{path}")


@contextmanager
def host(name, address):
    unshare = ["unshare", "--net", "--uts", "--pid", "--mount-proc", "--kill-child"]
    command = [*unshare, "--propagation", "slave", "sh", "-ec", BOOT, "boot", name, address]
    env = os.environ | {"PATH": "/usr/sbin:/usr/bin"}
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as boot:
        assert boot.stdout.readline() == b"booted\n"
        pid = child_of(boot)
        try:
            yield Host(name, address, pid)
        finally:
            # The other processes of a PID namespace end with its first one.
            os.kill(pid, signal.SIGKILL)


@contextmanager
def domain_controller():
    with host("controller", CONTROLLER) as controller:
        controller.run(f"""
            ip link add switch up type bridge
            ip address add {CONTROLLER}/24 dev switch
            samba-tool domain provision --realm CORP.TEST --domain CORP --host-ip {CONTROLLER} \
              --adminpass "$PASSWD" --option 'server services = -nbt -dnsupdate -kcc -drepl'
            for user in {" ".join(USERS)}; do samba-tool user create $user "$PASSWD"; done
            samba --model single
        """)
        controller.wait_for(f"smbclient //{CONTROLLER}/netlogon -U alice -c ls")
        yield controller


@contextmanager
def member(controller, name, address, volume):
    """A new file server, which has joined the domain and exports the mounted volume."""
    with host(name, address) as server:
        pair = [name, "up", "master", "switch", "type", "veth", "peer", "eth0", "netns", server.pid]
        cluster.run("nsenter", "--target", controller.pid, "--net", "ip", "link", "add", *pair)
        headings = ("Your own Samba or NFS server", "Named users", "Auditing")
        server.path("/etc/samba/smb.conf").write_text("".join(guide("ini", it) for it in headings))
        server.run(f"""
            ip address add {address}/24 dev eth0
            ip link set eth0 up
            mkdir /run/mnt /run/mnt/media
            mount --bind {volume.path} /run/mnt/media
            mount --rbind /run/mnt /mnt
            {guide("sh", "Named users").splitlines()[0]}
            winbindd
            smbd
        """)
        server.wait_for("wbinfo --ping-dc && smbclient -L localhost -U 'CORP\\alice'")
        yield server


def smb(client, server, user, script):
    done = client.attempt(f"smbclient //{server.address}/media -U 'CORP\\{user}' -c '{script}'")
    return done.stdout


def cacls(client, server, user, arguments):
    return client.run(f"smbcacls //{server.address}/media -U 'CORP\\{user}' {arguments}")


def test_two_domain_users_keep_their_files_and_acls_on_a_new_server(server, tmp_path):
    capabilities.require("containers")
    bodies = {user: os.urandom(50_000).hex() for user in USERS}
    with domain_controller() as controller, nas.disk(tmp_path, "ext4") as disk:
        volume = nas.Volume(server, disk.path / "volume", tmp_path / "mount")
        sids = {user: controller.run(f"wbinfo --name-to-sid {user}").split()[0] for user in USERS}

        def check(files):
            """Asserts who may do what, and returns the ACLs."""
            for user, other in (USERS, USERS[::-1]):
                uid = FIRST_ID + int(sids[user].rpartition("-")[2])
                for name in (f"{user}-open", f"{user}-private", f"._{user}-private"):
                    assert (volume.path / name).stat().st_uid == uid, name
                assert smb(controller, files, other, f"get {user}-open -") == bodies[user]
                for name in (f"{user}-private", f"{user}-private:AFP_Resource"):
                    for script in (f"get {name} -", f"put /run/{other} {name}"):
                        assert "NT_STATUS_ACCESS_DENIED" in smb(controller, files, other, script)
                    assert smb(controller, files, user, f"get {name} -") == bodies[user]
                assert "NT_STATUS" in smb(controller, files, other, f"get ._{user}-private -")
                assert "ACCESS_DENIED" in smb(controller, files, other, f"del {user}-private")
                # Its mode and POSIX ACL admit the other user. Only the Windows ACL does not.
                files.run(f"runuser -u 'CORP\\{other}' -- test -r /mnt/media/{user}-denied")
                assert "ACCESS_DENIED" in smb(controller, files, other, f"get {user}-denied -")
            log = files.path("/var/log/samba/log.smbd").read_text()
            assert re.search(rf"bob\|{CONTROLLER}\|create_file\|fail .*alice-private", log), log
            names = [(user, f"{user}-{kind}") for user in USERS for kind in ("private", "denied")]
            return [cacls(controller, files, user, f"{name} --numeric") for user, name in names]

        volume.set_up()
        with volume.mounted(), member(controller, "first", "10.78.0.2", volume) as files:
            files.run(guide("sh", "Named users").partition("\n")[2])
            for user, other in (USERS, USERS[::-1]):
                controller.path(f"/run/{user}").write_text(bodies[user])
                for kind in ("open", "private", "private:AFP_Resource", "denied"):
                    assert smb(controller, files, user, f"put /run/{user} {user}-{kind}") == ""
                own = f"ACL:{sids[user]}:ALLOWED/0/FULL"
                cacls(controller, files, user, f"{user}-private --set {own}")
                # smbclient asks for READ_CONTROL, for which POSIX has no bit.
                denial = f"ACL:{sids[other]}:DENIED/0/0x20000,ACL:S-1-1-0:ALLOWED/0/READ"
                cacls(controller, files, user, f"{user}-denied --set {denial},{own}")
            acls = check(files)
            volume.run("migrate")
            assert {volume.state(path.name) for path in volume.path.iterdir()} == {"migrated"}
            assert check(files) == acls
            volume.run("sync")
            volume.stop()

        disk.unmount()
        disk.format()
        disk.mount()
        assert volume.set_up("restore")["never_uploaded"] == []
        with volume.mounted(), member(controller, "second", "10.78.0.3", volume) as files:
            assert check(files) == acls
