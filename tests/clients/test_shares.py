"""`enfilade share` with real Samba, s3fs and rclone, and with smbclient and libnfs as clients."""

import ctypes
import ctypes.util
import json
import os
import random
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

import cluster

PASSWORD = "a pass%word"


def environment(server):
    path = f"{Path(os.environ['RCLONE']).parent}:{os.environ['PATH']}"
    trust = {"ENFILADE_CA_CERT": server.ca} if server.ca else {}
    return cluster.LOGIN | trust | {"ENFILADE_ADMIN": server.url("admin"), "PATH": path}


def attempt(*command, env=None):
    """Runs a command that must fail, and returns what it printed."""
    done = subprocess.run(
        command,
        env=os.environ | (env or {}),
        capture_output=True,
        text=True,
        timeout=cluster.TIMEOUT,
        check=False,
    )
    assert done.returncode != 0, done.stdout
    return done.stdout + done.stderr


@contextmanager
def share(server, folder, protocol, bucket, *flags):
    """Serves a share, and yields its port. The share must stop cleanly and leave no mount."""
    folder.mkdir(exist_ok=True)
    command = [os.environ["ENFILADE"], "share", protocol, bucket, "--dir", "state dir", "--json"]
    command += ["--listen", "127.0.0.1:0", *flags]
    if protocol == "smb":
        (folder / "password").write_bytes(f"\ufeff{PASSWORD}\r\n".encode())
        command += ["--password-file", "password"]
    with cluster.background(command, folder, lambda out: "}" in out, environment(server)) as run:
        yield json.loads((folder / "stdout").read_text())["listen"].split(":")[1]
        run.terminate()
        assert run.wait(cluster.TIMEOUT) == 0
    assert str(folder) not in Path("/proc/mounts").read_text()


def smbclient(port, bucket, script):
    login = ["-p", port, "-U", "enfilade", f"--password={PASSWORD}"]
    return ["smbclient", f"//127.0.0.1/{bucket}", *login, "-c", f"prompt; recurse; {script}"]


def nfs_url(port, path):
    return f"nfs://127.0.0.1/{path}?nfsport={port}&mountport={port}&auto-traverse-mounts=0"


def nfs_read(port, name, limit):
    """Reads a file. nfs-cat would mount a nested file's folder, but rclone has only one export."""
    if "/" not in name:
        command = ["nfs-cat", nfs_url(port, f"/{name}")]
        return subprocess.check_output(command, timeout=cluster.TIMEOUT)
    libnfs = ctypes.CDLL(ctypes.util.find_library("nfs"))
    libnfs.nfs_init_context.restype = ctypes.c_void_p
    nfs, file = ctypes.c_void_p(libnfs.nfs_init_context()), ctypes.c_void_p()
    libnfs.nfs_parse_url_dir(nfs, nfs_url(port, "").encode())
    assert libnfs.nfs_mount(nfs, b"127.0.0.1", b"/") == 0
    assert libnfs.nfs_open(nfs, f"/{name}".encode(), os.O_RDONLY, ctypes.byref(file)) == 0
    buffer = ctypes.create_string_buffer(limit)
    length = libnfs.nfs_read(nfs, file, ctypes.c_uint64(limit), buffer)
    libnfs.nfs_close(nfs, file)
    libnfs.nfs_destroy_context(nfs)
    return buffer.raw[: max(length, 0)]


def files(tree):
    return {str(p.relative_to(tree)): p.read_bytes() for p in tree.rglob("*") if p.is_file()}


def used_bytes(server):
    drives = (server.folder / "data").glob("enclosures/*/drives/**/*")
    sizes = []
    for path in drives:
        try:
            sizes.append(path.stat().st_blocks * 512)
        except FileNotFoundError:
            continue
    return sum(sizes)


@pytest.fixture
def tree(tmp_path):
    """The project's documents and scripts, with awkward names and a multipart-sized file."""
    tree, root = tmp_path / "tree", Path(__file__).parents[2]
    for name in ("docs", "scripts"):
        shutil.copytree(root / name, tree / name)
    (tree / "Übung 1 & 2").mkdir()
    (tree / "Übung 1 & 2/a+b =c.txt").write_text("text")
    (tree / "empty").touch()
    (tree / "video.bin").write_bytes(random.Random(1).randbytes(96 << 20))
    return tree


def test_a_tree_written_over_smb_is_migrated_and_reads_back_over_smb_and_nfs(tmp_path, tree):
    for name in ("cluster", "cold", "back"):
        (tmp_path / name).mkdir()
    expected = files(tree)
    with cluster.start(tmp_path / "cluster", "--drive-capacity", "128MiB") as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="nas")
        empty = used_bytes(server)
        with share(server, tmp_path / "smb", "smb", "nas") as port:
            cluster.run(*smbclient(port, "nas", f"lcd {tree}; mput *"))
            # A closed file is durable: it is in the bucket while the share still runs.
            for name, content in expected.items():
                assert s3.get_object(Bucket="nas", Key=name)["Body"].read() == content, name
        written = used_bytes(server) - empty
        assert written > 96 << 20

        server.admin("settings", "set", "--lifecycle-day", "1s")
        server.admin("tier", "add", "COLD", str(tmp_path / "cold"))
        server.admin("tier", "rule", "set", "nas", "--to", "COLD", "--after", "1d")

        def migrated():
            listed = s3.list_objects_v2(Bucket="nas")["Contents"]
            return all(one["StorageClass"] == "COLD" for one in listed if one["Size"])

        cluster.wait_for(migrated)
        # Nothing is left to spill, but a high fill shortens the grace period of ten minutes.
        server.admin("tier", "watermarks", "--high", "2", "--low", "1")
        cluster.wait_for(lambda: used_bytes(server) - empty < written / 4)

        # The shares are new, so nothing can come from their caches.
        with share(server, tmp_path / "smb", "smb", "nas") as port:
            cluster.run(*smbclient(port, "nas", f"lcd {tmp_path / 'back'}; mget *"))
        assert files(tmp_path / "back") == expected
        with share(server, tmp_path / "nfs", "nfs", "nas") as port:
            listing = cluster.run("nfs-ls", "-R", nfs_url(port, ""))
            for name, content in expected.items():
                assert name in listing
                assert nfs_read(port, name, len(content) + 1) == content, name
            refusal = attempt("nfs-cp", str(tree / "empty"), nfs_url(port, "/new"))
            assert "NFS3ERR_ACCES" in refusal
        assert migrated()


def test_smb_needs_the_password_and_a_read_only_share_refuses_writes(server, s3, bucket, tmp_path):
    s3.put_object(Bucket=bucket, Key="from/s3", Body=b"bytes")
    with share(server, tmp_path / "smb", "smb", bucket, "--read-only") as port:
        cluster.run(*smbclient(port, bucket, f"recurse; get from/s3 {tmp_path / 'got'}"))
        assert (tmp_path / "got").read_bytes() == b"bytes"
        assert "ACCESS_DENIED" in attempt(*smbclient(port, bucket, f"put {tmp_path / 'got'} new"))
        listing = ["smbclient", f"//127.0.0.1/{bucket}", "-p", port, "-c", "ls"]
        assert "LOGON_FAILURE" in attempt(*listing, "-U", "enfilade%wrong")
        assert "ACCESS_DENIED" in attempt(*listing, "-U", "%")


def test_smb_renames_and_deletes_over_tls_in_another_account(tmp_path):
    ca, cert, key = cluster.make_certificate(tmp_path)
    with cluster.start(tmp_path, "--tls-cert", cert, "--tls-key", key, ca=ca) as server:
        keys = ("tenant-access-key", "tenant-secret-key")
        flags = ["--new-account", "--access-key", keys[0], "--secret-key", keys[1]]
        server.admin("user", "add", "tenant", *flags)
        server.refresh()
        s3 = server.client("s3", keys)
        s3.create_bucket(Bucket="global")
        with share(server, tmp_path / "smb", "smb", "global") as port:
            script = f"mkdir d; put {ca} d/a; put {ca} d/b; rename d e; recurse; del e/b"
            cluster.run(*smbclient(port, "global_", script))
        listed = s3.list_objects_v2(Bucket="global")["Contents"]
        assert [one["Key"] for one in listed] == ["e/", "e/a"]


def test_a_writable_nfs_share_uploads_and_excludes_a_second_writer(server, s3, bucket, tmp_path):
    (tmp_path / "file").write_bytes(b"over nfs")
    with share(server, tmp_path / "nfs", "nfs", bucket, "--writable") as port:
        cluster.run("nfs-cp", str(tmp_path / "file"), nfs_url(port, "/file"))

        def uploaded():
            listed = s3.list_objects_v2(Bucket=bucket).get("Contents", [])
            return [(one["Key"], one["Size"]) for one in listed] == [("file", 8)]

        cluster.wait_for(uploaded)
        second = [os.environ["ENFILADE"], "share", "smb", bucket, "--dir", str(tmp_path / "smb")]
        assert "another share writes" in attempt(*second, env=environment(server))


def test_a_unit_runs_without_credentials_under_a_key_for_one_bucket(server, s3, bucket, tmp_path):
    state, program = tmp_path / "state", os.environ["ENFILADE"]
    flags = ["--dir", str(state), "--systemd", str(tmp_path), "--listen", "127.0.0.1:0"]
    cluster.run(program, "share", "nfs", bucket, *flags, env=environment(server))
    described = json.loads((state / "share.json").read_text())
    secret = described["key"]["secret_key"]
    unit = (tmp_path / f"enfilade-nfs-{bucket}.service").read_text()
    assert f'ExecStart=:"{program}" share run "{state}"' in unit
    assert secret not in unit
    assert (state / "share.json").stat().st_mode & 0o077 == 0

    s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    s3.create_bucket(Bucket=f"{bucket}-other")
    path = {"PATH": environment(server)["PATH"]}
    with cluster.background(
        [program, "share", "run", state], tmp_path, lambda o: "ready" in o, path
    ):
        assert cluster.run("nfs-cat", nfs_url(described["listen"].split(":")[1], "/a")) == "a"

    limited = server.client("s3", (described["key"]["access_key"], secret))
    for refused in (
        lambda: limited.list_objects_v2(Bucket=f"{bucket}-other"),
        lambda: limited.put_object(Bucket=bucket, Key="b", Body=b""),
        lambda: limited.delete_bucket_policy(Bucket=bucket),
    ):
        with pytest.raises(ClientError, match="AccessDenied"):
            refused()
    server.admin("share", "remove", bucket)
    server.refresh()
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        limited.get_object(Bucket=bucket, Key="a")


@pytest.mark.parametrize(("protocol", "package"), [("smb", "samba"), ("nfs", "rclone")])
def test_a_missing_program_names_its_package(server, bucket, tmp_path, protocol, package):
    env = environment(server) | {"PATH": str(tmp_path / "bin")}
    output = attempt(os.environ["ENFILADE"], "share", protocol, bucket, env=env)
    assert f"Install the package {package}" in output
