"""Several external extractors in real processes: their limits, lifetimes and failures."""

import hashlib
import json
import os
import signal
import sys
from contextlib import contextmanager
from pathlib import Path

from test_extraction_jobs import SMALL, found, png

import cluster

MIB = 1 << 20
PRELUDE = "import hashlib, json, os, sys, time\n"
ONCE = """
data = sys.stdin.buffer.read()
{body}
print(json.dumps(fields))
"""
ALIVE = """
print("ready", flush=True)
for line in sys.stdin.buffer:
    request = json.loads(line)
    data = sys.stdin.buffer.read(request["size"])
    {body}
    print(json.dumps(dict(id=request["id"]) | fields), flush=True)
"""
DIGEST = "fields = dict(md5=hashlib.md5(data).hexdigest(), pid=os.getpid())"
# Does what the object says.
OBEY = """\
word, _, argument = data.decode().partition(" ")
fields = dict(pid=os.getpid())
if word == "allocate": bytearray(int(argument) << 20)
if word == "spin":
    until = time.process_time() + float(argument)
    while time.process_time() < until: pass
if word == "crash": os.abort()
if word == "confuse": fields["id"] = request["id"] + 1
if word == "chatter": sys.stderr.write("noise" * 100_000)
if word == "hang":
    open(argument, "w").close()
    while os.path.exists(argument): time.sleep(0.05)"""


def once(name, body, **options):
    return section(name, ONCE.format(body=body), options)


def alive(name, body, **options):
    program = ALIVE.format(body=body.replace("\n", "\n    "))
    return section(name, program, {"whole_up_to": "16MiB", "stay_alive": True} | options)


def section(name, program, options):
    keys = {"name": name, "command": [sys.executable, "-c", PRELUDE + program]} | options
    return "[[extractors]]\n" + "".join(f"{key} = {json.dumps(keys[key])}\n" for key in keys)


@contextmanager
def start(folder, *sections):
    (folder / "data").mkdir()
    (folder / "data/config.toml").write_text("\n".join(sections))
    with cluster.start(folder, *SMALL) as server:
        server.client("s3").create_bucket(Bucket="media")
        server.admin("bucket", "set", "media", "--extract", "on", "--wait")
        yield server
    cluster.remove(folder / "data")


def external(server, key):
    """Waits for an object's fields, and returns those of the external extractors."""
    expression = f"key = '{key}' AND file.type IS NOT NULL"
    cluster.wait_for(lambda: found(server, expression))
    return json.loads(server.admin("search", "media", expression, "--json")).get("external", {})


def extract(server, body):
    key = os.urandom(8).hex()
    server.client("s3").put_object(Bucket="media", Key=key, Body=body)
    return external(server, key)


def test_each_extractor_gets_its_types_and_its_part_of_an_object(tmp_path):
    sections = (
        """[extractor]\ncommand = ["/bin/echo", '{"seen": 1}']\n""",
        once("ends", DIGEST),
        once("whole", DIGEST, whole_up_to="10MiB"),
        alive("alive", DIGEST),
        once("images", "fields = dict(words=['a', 'b'])", types=["image/*"]),
    )
    with start(tmp_path, *sections) as server:
        image = extract(server, png(5))
        assert image.keys() == {"seen", "ends", "whole", "alive", "images"}
        assert len(found(server, "'b' IN external.images.words")) == 1

        body = b"\0\1\2" * 3 * MIB
        large = extract(server, body)
        assert "images" not in large
        assert large["whole"]["md5"] == large["alive"]["md5"] == hashlib.md5(body).hexdigest()
        ends = body[: 4 * MIB] + bytes(MIB) + body[-4 * MIB :]
        assert large["ends"]["md5"] == hashlib.md5(ends).hexdigest()
        assert large["alive"]["pid"] == image["alive"]["pid"]
        assert large["whole"]["pid"] != image["whole"]["pid"]

        larger = extract(server, body + bytes(2 * MIB))
        assert larger["whole"].keys() == {"error"}
        assert larger["alive"]["pid"] == image["alive"]["pid"]


def test_each_extractor_has_its_own_memory_limit(tmp_path):
    kinds = {"once": once, "alive": alive}
    sections = [kind(f"{name}_default", OBEY) for name, kind in kinds.items()]
    sections += [kind(f"{name}_more", OBEY, memory="512MiB") for name, kind in kinds.items()]
    with start(tmp_path, *sections) as server:
        for size, failures in ((100, 0), (300, 2), (600, 4)):
            fields = extract(server, f"allocate {size}")
            failed = [name for name in fields if "error" in fields[name]]
            assert len(fields) == 4 and len(failed) == failures, fields
            assert failures != 2 or all(name.endswith("_default") for name in failed)


def test_the_cpu_limit_applies_to_each_object(tmp_path):
    sections = (once("once", OBEY, cpu="2s"), alive("alive", OBEY, cpu="2s"))
    with start(tmp_path, *sections) as server:
        # Together they exceed the limit.
        rounds = [extract(server, "spin 0.8") for _ in range(5)]
        assert all("error" not in fields["once"] for fields in rounds)
        assert len({fields["alive"]["pid"] for fields in rounds}) == 1
        # It would end within the wall time.
        fields = extract(server, "spin 5")
        assert "error" in fields["once"] and "error" in fields["alive"]
        assert "error" not in extract(server, "rest")["alive"]


def test_a_process_stays_alive_until_it_fails_or_the_node_ends(tmp_path):
    def is_gone(pid):
        try:
            return "State:\tZ" in Path(f"/proc/{pid}/status").read_text()
        except OSError:
            return True

    with start(tmp_path, alive("alive", OBEY), once("other", DIGEST)) as server:
        pid = extract(server, "rest")["alive"]["pid"]
        assert extract(server, "chatter")["alive"] == {"pid": pid}
        for failure in ("crash", "confuse"):
            fields = extract(server, failure)
            assert fields["alive"].keys() == {"error"} and "md5" in fields["other"]
            cluster.wait_for(lambda pid=pid: is_gone(pid))
            pid = extract(server, "rest")["alive"]["pid"]
        # That is not the next object's fault.
        os.kill(pid, signal.SIGKILL)
        pid = extract(server, "rest")["alive"]["pid"]
    cluster.wait_for(lambda: is_gone(pid))


def test_a_program_that_cannot_load_is_reported_and_retried(tmp_path):
    model = tmp_path / "model"
    load = f"if not os.path.exists({str(model)!r}): sys.exit('the model is missing')\n"
    options = {"whole_up_to": "1MiB", "stay_alive": True}
    with start(tmp_path, section("alive", load + ALIVE.format(body=DIGEST), options)) as server:
        server.client("s3").put_object(Bucket="media", Key="early", Body=b"text")
        show = ("job", "show", "extraction-retry")
        cluster.wait_for(lambda: "the model is missing" in server.admin(*show))
        model.touch()
        assert "md5" in external(server, "early")["alive"]


def test_requests_succeed_while_an_extractor_hangs_or_crashes(tmp_path):
    # An extractor cannot create files in a folder above the cluster's.
    hanging = tmp_path / "marks/hanging"
    hanging.parent.mkdir()
    with start(tmp_path, alive("alive", OBEY, cpu="10m")) as server:
        s3 = server.client("s3", retries={"total_max_attempts": 1})

        def use(prefix, body):
            for number in range(10):
                s3.put_object(Bucket="media", Key=f"{prefix}{number}", Body=body)
                assert s3.get_object(Bucket="media", Key=f"{prefix}{number}")["Body"].read() == body
                assert s3.list_objects_v2(Bucket="media", Prefix=prefix)["KeyCount"] == number + 1

        s3.put_object(Bucket="media", Key="slow", Body=f"hang {hanging}")
        cluster.wait_for(hanging.exists)
        use("beside/", b"rest " + bytes(MIB))
        assert s3.get_object(Bucket="media", Key="slow")["Body"].read().startswith(b"hang")
        assert found(server, "external.alive.pid IS NOT NULL") == []
        hanging.unlink()
        use("crash/", b"crash")
        cluster.wait_for(lambda: len(found(server, "external.alive.error IS NOT NULL")) == 10)
        cluster.wait_for(lambda: len(found(server, "external.alive.pid IS NOT NULL")) == 11)


def test_an_extractor_reaches_neither_the_files_of_its_node_nor_the_network(tmp_path):
    body = """\
import socket
def works(action):
    try: return str(action() is not None)
    except OSError: return "False"
fields = dict(
    token=works(lambda: open(data.decode() + "/data/token").read()),
    parent=works(lambda: open(f"/proc/{os.getppid()}/environ").read()),
    model=works(lambda: open(data.decode() + "/model").read()),
    network=works(lambda: socket.socket(type=socket.SOCK_DGRAM)),
)"""
    (tmp_path / "model").touch()
    with start(tmp_path, once("closed", body), once("online", body, network=True)) as server:
        assert (tmp_path / "data/token").exists()
        reached = extract(server, str(tmp_path))
    closed = {"token": "False", "parent": "False", "model": "True", "network": "False"}
    assert reached == {"closed": closed, "online": closed | {"network": "True"}}
