"""`enfilade share --nas` with real Samba and NFS-Ganesha, in front of a tier on MinIO."""

import ctypes.util
import hashlib
import json
import os
import random
import re
import subprocess
import time
from contextlib import ExitStack
from functools import partial

import nas
from nas import MIB, Volume
from test_shares import nfs_url, share, smbclient
from test_tiers import MINIO_KEYS, minio  # noqa: F401

import cluster

DISK_MIB = 320
FILE_MIB = 20


def digest(command):
    done = subprocess.run(command, capture_output=True, timeout=cluster.TIMEOUT, check=True)
    return hashlib.sha256(done.stdout).hexdigest()


def smb(port, script):
    output = cluster.run(*smbclient(port, "media", script))
    assert "NT_STATUS" not in output, output
    return output


def test_five_times_the_disk_goes_to_a_tier_and_survives_the_loss_of_the_disk(minio, tmp_path):  # noqa: F811
    with cluster.start(tmp_path) as server, nas.disk(tmp_path, "xfs", DISK_MIB) as disk:
        folder, upload, digests = disk.path / "share", tmp_path / "upload", {}
        state = folder / "state dir"
        volume = Volume(server, state / "volume", state / "mount", "media")
        with share(server, folder, "smb", "media", "--nas") as port:
            smb(port, "mkdir frames")
            for number in range(5 * DISK_MIB // FILE_MIB):
                body, name = random.Random(number).randbytes(FILE_MIB * MIB), f"frames/{number}"
                upload.write_bytes(body)
                smb(port, f"put {upload} {name}")
                digests[name] = hashlib.sha256(body).hexdigest()
            upload.write_bytes(b"zone")
            smb(port, f"put {upload} frames/0:Zone.Identifier; setmode frames/1 +h")
            nas.decorate(volume.path)
            volume.run("migrate")
            volume.run("sync")
            flags = re.search(r"attributes: \w* \((\w+)\)", smb(port, "allinfo frames/1"))
            assert int(flags[1], 16) & 0x1002 == 0x1002, "hidden and offline"

            (tmp_path / "keys").write_text("access_key = {}\nsecret_key = {}\n".format(*MINIO_KEYS))
            tier = ["s3://cold/nas", "--endpoint", minio, "--credentials-file", tmp_path / "keys"]
            server.admin("tier", "add", "COLD", *tier)
            server.admin("tier", "migrate", "media/frames/", "--wait")
            lines = volume.run("find", "", "class = 'COLD'").splitlines()
            assert len({json.loads(line)["path"] for line in lines}) == len(digests)
            for name, expected in digests.items():
                assert digest(smbclient(port, "media", f"get {name} -")) == expected, name
            before = nas.snapshot(volume.path)
        with share(server, folder, "nfs", "media", "--nas") as port:
            for name, expected in digests.items():
                url = f"nfs://127.0.0.1/{name}?version=4&nfsport={port}"
                assert digest(["nfs-cat", url]) == expected, name

        disk.unmount()
        disk.format()
        disk.mount()
        assert volume.set_up("restore")["never_uploaded"] == []
        with share(server, folder, "smb", "media", "--nas") as port:
            assert nas.snapshot(volume.path) == before
            assert "[:Zone.Identifier:$DATA], 4 bytes" in smb(port, "allinfo frames/0")
            volume.run("check")
    cluster.remove(tmp_path / "data")


def test_what_nfs_clients_write_is_uploaded_and_objects_appear(server, s3, bucket, tmp_path):
    body = os.urandom(3 * MIB)
    (tmp_path / "upload").write_bytes(body)
    with (
        nas.disk(tmp_path, "ext4") as disk,
        share(server, disk.path / "s", "nfs", bucket, "--nas", "--writable", "--idle=1s") as port,
    ):

        def url(name):
            return nfs_url(port, name)

        s3.put_object(Bucket=bucket, Key="in/object", Body=body)
        cluster.wait_for((disk.path / "s/state dir/mount/in/object").exists)
        assert digest(["nfs-cat", url("in/object")]) == hashlib.sha256(body).hexdigest()
        cluster.run("nfs-cp", tmp_path / "upload", url("in/file"))
        cluster.wait_for(lambda: s3.list_objects_v2(Bucket=bucket, Prefix="in/f")["KeyCount"])
        assert s3.get_object(Bucket=bucket, Key="in/file")["Body"].read() == body


def test_one_read_over_nfs_recalls_nothing(server, s3, bucket, tmp_path):
    with (
        nas.disk(tmp_path, "ext4") as disk,
        share(server, disk.path / "s", "nfs", bucket, "--nas", "--writable") as port,
    ):
        state = disk.path / "s/state dir"
        volume = Volume(server, state / "volume", state / "mount", bucket)
        for size in (3, 40):
            s3.put_object(Bucket=bucket, Key=f"take-{size}", Body=(body := os.urandom(size * MIB)))
            cluster.wait_for((volume.path / f"take-{size}").exists)
            url = f"nfs://127.0.0.1//take-{size}?version=4&nfsport={port}"
            assert digest(["nfs-cat", url]) == hashlib.sha256(body).hexdigest()
        # Ganesha closes its files within this time.
        time.sleep(15)
        assert list(volume.run("status")["files"]) == ["migrated"]


def test_an_nfs_user_reads_nothing_that_an_acl_denies(server, bucket, tmp_path):
    with (
        nas.disk(tmp_path, "ext4") as disk,
        share(server, disk.path / "s", "nfs", bucket, "--nas", "--writable") as port,
    ):
        for name, acl, may_read in [
            ("open", "u:7:rw,g::r,o::r", True),
            ("denied", "u:1005:-,g::r,o::r", False),
            ("masked", "u:7:r,g::-,o::-", False),
        ]:
            (file := disk.path / "s/state dir/mount" / name).write_text(name)
            os.chown(file, 0, 1005)
            cluster.run("setfacl", "-m", acl, file)
            url = f"nfs://127.0.0.1//{name}?version=4&nfsport={port}&uid=1005&gid=1005"
            done = subprocess.run(["nfs-cat", url], capture_output=True, check=False)
            assert (done.stdout == name.encode()) == may_read, name


def test_an_nfs_handle_survives_a_restart_with_other_mounts(server, bucket, tmp_path):
    libnfs = ctypes.CDLL(ctypes.util.find_library("nfs"))
    libnfs.nfs_init_context.restype = ctypes.c_void_p
    file, data = ctypes.c_void_p(), ctypes.create_string_buffer(7)

    def connect(port):
        nfs = ctypes.c_void_p(libnfs.nfs_init_context())
        libnfs.nfs_parse_url_dir(nfs, nfs_url(port, "").encode())
        assert libnfs.nfs_mount(nfs, b"127.0.0.1", b"/") == 0
        return nfs

    with nas.disk(tmp_path, "ext4") as disk, ExitStack() as mounts:
        serve = partial(share, server, disk.path / "s", "nfs", bucket, "--nas", "--writable")
        with serve() as port:
            (disk.path / "s/state dir/mount/frame").write_bytes(b"picture")
            assert libnfs.nfs_open(connect(port), b"/frame", os.O_RDONLY, ctypes.byref(file)) == 0
        for number in range(4):
            (other := tmp_path / str(number)).mkdir()
            cluster.run("mount", "-t", "tmpfs", "none", other)
            mounts.callback(cluster.run, "umount", other)
        with serve() as port:
            offset, count = ctypes.c_uint64(0), ctypes.c_uint64(7)
            assert libnfs.nfs_pread(connect(port), file, offset, count, data) == 7
        assert data.raw == b"picture"
