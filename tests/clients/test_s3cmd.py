import hashlib
import random
import shutil
from pathlib import Path

import pytest

SOURCES = Path(__file__).parents[2] / "gateway"


def digests(tree):
    files = (path for path in tree.rglob("*") if path.is_file())
    return {path.relative_to(tree): hashlib.sha256(path.read_bytes()).digest() for path in files}


@pytest.mark.quick
def test_a_source_tree_is_synced_both_ways(server, run, tmp_path):
    config = tmp_path / "s3cfg"
    config.write_text(
        f"[default]\naccess_key = {server.user}\nsecret_key = {server.password}\n"
        f"host_base = {server.address}\nhost_bucket = {server.address}\nuse_https = False\n"
    )

    def s3cmd(*arguments):
        return run("s3cmd", "--config", config, *arguments)

    source, copy, remote = tmp_path / "source", tmp_path / "copy", "s3://synced/tree/"
    shutil.copytree(SOURCES, source)
    copy.mkdir()
    (source / "empty").touch()
    (source / "naïve name+100%.txt").write_text("text")
    (source / "multipart.bin").write_bytes(random.Random(1).randbytes(17 << 20))

    s3cmd("mb", "s3://synced")
    s3cmd("sync", f"{source}/", remote)
    s3cmd("sync", remote, f"{copy}/")
    assert digests(copy) == digests(source)
    assert "upload:" not in s3cmd("sync", f"{source}/", remote)

    # s3cmd turns the rename into a server-side copy.
    (copy / "Cargo.toml").rename(copy / "renamed.toml")
    (copy / "naïve name+100%.txt").write_text("same")
    shutil.rmtree(copy / "tests")
    expected = digests(copy)
    s3cmd("sync", "--delete-removed", f"{copy}/", remote)
    s3cmd("sync", "--delete-removed", remote, f"{source}/")
    assert digests(source) == expected
