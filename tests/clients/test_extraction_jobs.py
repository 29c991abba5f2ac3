"""Extraction in real processes: where it runs, its configuration, and the crash of a node."""

import io
import json
import os
import signal
import struct
import subprocess
import urllib.request
import zlib
from pathlib import Path

import pytest
import urllib3

import cluster

SMALL = ("--enclosures", "3", "--drives", "1", "--profile", "2+1")


def png(width):
    def chunk(kind, body):
        checksum = zlib.crc32(kind + body)
        return struct.pack(">I", len(body)) + kind + body + struct.pack(">I", checksum)

    header = chunk(b"IHDR", struct.pack(">IIBBBBB", width, 1, 8, 0, 0, 0, 0))
    pixels = chunk(b"IDAT", zlib.compress(bytes(width + 1), 0))
    return b"\x89PNG\r\n\x1a\n" + header + pixels + chunk(b"IEND", b"")


def configure(folder, script):
    """Makes a shell script the external extractor of the cluster in `folder`."""
    (folder / "data").mkdir(exist_ok=True)
    command = json.dumps(["/bin/sh", "-c", script])
    (folder / "data/config.toml").write_text(f"[extractor]\ncommand = {command}\n")


def found(server, expression):
    lines = server.admin("search", "media", expression, "--json").splitlines()
    return [json.loads(line)["key"] for line in lines]


def job(server, name):
    return json.loads(server.admin("job", "show", name, "--json"))


def extracted_by(address):
    """The objects that the process with this admin address has extracted."""
    with urllib.request.urlopen(f"http://{address}/metrics") as response:
        lines = response.read().decode().splitlines()
    name = 'enfilade_gateway_job_objects_total{kind="extraction"}'
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def test_enclosures_extract_and_another_continues_after_a_crash(tmp_path):
    gate = tmp_path / "gate"
    configure(tmp_path, f"""while [ ! -e {gate} ]; do sleep 0.1; done; echo '{{"seen": 1}}'""")
    with cluster.start(tmp_path, "--processes", *SMALL) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="media")
        s3.put_object(Bucket="media", Key="$(echo a); old", Body=png(300_000))
        s3.put_object(Bucket="media", Key="secret", Body=png(7), ServerSideEncryption="AES256")
        flags = ("--extract", "on", "--extract-encrypted", "on", "--json")
        gate.touch()
        done = json.loads(server.admin("bucket", "set", "media", *flags, "--wait"))
        assert (done["state"], done["objects"]) == ("done", 2)
        assert found(server, "image.width = 300000") == ["$(echo a); old"]
        assert found(server, "image.width = 7 AND external.seen = 1") == ["secret"]

        form = s3.generate_presigned_post("media", "form")
        fields = form["fields"] | {"file": ("a.png", png(8))}
        assert urllib3.request("POST", form["url"], fields=fields).status == 204
        s3.upload_fileobj(io.BytesIO(png(9_000_000)), "media", "parts")
        cluster.wait_for(lambda: len(found(server, "external.seen = 1")) == 4)
        enclosures = {one["id"]: one for one in server.run_file()["enclosures"]}
        cluster.wait_for(
            lambda: sum(extracted_by(one["admin"]) for one in enclosures.values()) >= 4
        )
        assert extracted_by(server.run_file()["admin"]) == 0

        gate.unlink()
        s3.put_object(Bucket="media", Key="interrupted", Body=png(10))
        holders = []

        def is_held():
            holders[:] = [one["holder"] for one in job(server, "extraction")["tasks"]]
            return any(holders)

        cluster.wait_for(is_held)
        holder = int(next(filter(None, holders)).removeprefix("enclosure "))
        os.kill(enclosures[holder]["pid"], signal.SIGKILL)
        gate.touch()
        cluster.wait_for(lambda: job(server, "extraction")["backlog"]["entries"] == 0)
        assert found(server, "image.width = 10 AND external.seen = 1") == ["interrupted"]
    cluster.remove(tmp_path / "data")


def test_a_new_external_extractor_applies_after_extracting_again(tmp_path):
    with cluster.start(tmp_path, *SMALL) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="media")
        s3.put_object(Bucket="media", Key="image", Body=png(1))
        with pytest.raises(AssertionError, match="add `--extract on`"):
            server.admin("bucket", "set", "media", "--extract-again")
        server.admin("bucket", "set", "media", "--extract", "on", "--wait")
        assert "on, except for encrypted objects" in server.admin("bucket", "show", "media")
    configure(tmp_path, """echo '{"seen": 2}'""")
    with cluster.start(tmp_path, *SMALL) as server:
        assert found(server, "image.width = 1") == ["image"]
        assert found(server, "external.seen = 2") == []
        server.admin("bucket", "set", "media", "--extract-again", "--wait")
        assert found(server, "external.seen = 2") == ["image"]
        flags = ("--extract", "on", "--extract-encrypted", "off", "--wait")
        assert "extraction media: remove fields" in server.admin("bucket", "set", "media", *flags)
        shown = json.loads(server.admin("bucket", "show", "media", "--json"))
        assert (shown["extraction"], shown["field_removal"]) == (None, None)
        off = json.loads(server.admin("bucket", "set", "media", "--extract", "off", "--json"))
        assert (off["extract"], off["extraction"]) == (False, None)
    cluster.remove(tmp_path / "data")


def test_an_invalid_configuration_is_refused_before_anything_is_created(tmp_path):
    (tmp_path / "config.toml").write_text("[extractor]\ncommand = []\n")
    ports = ("--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0")
    command = [os.environ["ENFILADE"], "up", "--data", tmp_path, *ports]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode != 0
    assert "config.toml" in done.stderr and "[extractor]" in done.stderr
    assert os.listdir(tmp_path) == ["config.toml"]


def test_one_process_forks_the_parsers_and_is_replaced_after_it_ends(tmp_path):
    with cluster.start(tmp_path, *SMALL) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="media")
        server.admin("bucket", "set", "media", "--extract", "on", "--wait")

        def extract(*widths):
            """Returns the forker, which has reaped its parsers."""
            for width in widths:
                s3.put_object(Bucket="media", Key=str(width), Body=png(width))
            for width in widths:
                cluster.wait_for(lambda w=width: found(server, f"image.width = {w}") == [str(w)])
            pgrep = ["pgrep", "-P", str(server.run_file()["pid"]), "-x", "enfilade-fork"]
            forker = int(subprocess.check_output(pgrep))
            parsers = Path(f"/proc/{forker}/task/{forker}/children")
            cluster.wait_for(lambda: not parsers.read_text())
            return forker

        first = extract(1)
        assert extract(2, 3, 4) == first
        os.kill(first, signal.SIGKILL)
        cluster.wait_for(lambda: "State:\tZ" in Path(f"/proc/{first}/status").read_text())
        assert extract(5) != first
        assert not Path(f"/proc/{first}").exists()
