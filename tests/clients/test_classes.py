"""Storage classes and pools of labelled drives, from the command line."""

import contextlib
import json
import random
import shlex
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

import cluster

SIZE = 1 << 20


@contextlib.contextmanager
def start(folder, enclosures, drives, *flags):
    shape = ["--enclosures", str(enclosures), "--drives", str(drives), "--drive-capacity", "1GiB"]
    with cluster.start(folder, *shape, *flags) as server:
        yield server
    cluster.remove(folder)


def query(server, line):
    return json.loads(server.admin(*shlex.split(line), "--json"))


def refusal(server, line):
    """Runs a command that must fail, and returns its message."""
    with pytest.raises(AssertionError) as failure:
        server.admin(*shlex.split(line))
    return str(failure.value)


def definitions(server):
    classes = query(server, "class list")["classes"]
    return {one["name"]: (one["profile"], one["pool"], one["intent"]) for one in classes}


def labelled(server, label):
    return [drive["id"] for drive in query(server, "drive list") if drive["label"] == label]


def content(key):
    return random.Random(key).randbytes(SIZE)


def write(s3, bucket, count, **options):
    keys = [f"object-{number}" for number in range(count)]
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=content(key), **options)
    return keys


def verify(s3, bucket, keys, storage_class):
    for key in keys:
        response = s3.get_object(Bucket=bucket, Key=key)
        assert response["Body"].read() == content(key), key
        # S3 omits the header for STANDARD.
        assert response.get("StorageClass", "STANDARD") == storage_class, key


def holders(server):
    """The drives whose files contain a data fragment of the first object."""
    data, found = content("object-0"), set()
    pieces = [data[offset : offset + 32] for offset in range(0, SIZE, 64 << 10)]
    for drive in query(server, "drive list"):
        for path in (server.folder / drive["folder"]).rglob("*"):
            with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                stored = path.read_bytes()
                if any(piece in stored for piece in pieces):
                    found.add(drive["id"])
    return found


def members(server, profile):
    volumes = [one for one in query(server, "volume list") if one["profile"] == profile]
    return {member["drive"] for one in volumes for member in one["members"] if member}


def warns(server, text):
    return any(text in one["problem"] for one in query(server, "status")["findings"])


def suggested(server):
    suggestions = query(server, "status")["class_suggestions"]
    return [command for one in suggestions for command in one["commands"]]


def test_growth_makes_an_intent_possible_and_leads_to_a_suggestion(tmp_path):
    with start(tmp_path, 8, 1) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="photos")
        keys = write(s3, "photos", 4)
        before = definitions(server)
        safe = "class add SAFE --survive-enclosures 3 --nines 11 --max-overhead 1.4"
        assert "profile 8+3 needs 3 more enclosures" in refusal(server, safe)
        assert "needs 3 more drives" in refusal(server, "class add WIDE --profile 8+3")
        contradiction = "class add A --profile 4+2 --survive-enclosures 3"
        assert "on any hardware" in refusal(server, contradiction)
        assert "expected a ratio" in refusal(server, "class add A --max-overhead nan")
        cluster.wait_for(lambda: suggested(server) == ["enfilade class widen --profile 6+2"])

        for _ in range(3):
            server.admin("enclosure", "add")
        command = "enfilade class widen --profile 9+2"
        cluster.wait_for(lambda: suggested(server) == [command])
        assert query(server, f"{safe} --dry-run")["profile"] == "8+3"
        assert definitions(server) == before

        assert command in server.admin("status")
        server.admin(*command.split()[1:], "--wait")
        verify(s3, "photos", keys, "STANDARD")
        for key in keys:
            (copy,) = query(server, f"object where photos/{key}")["copies"]
            assert copy["location"].startswith("9+2 in volume"), copy
        assert query(server, "class show WIDE")["default"]
        assert suggested(server) == []

        server.admin("class", "set", "WIDE", "--survive-enclosures", "2")
        server.admin("enclosure", "drain", "11", "--force")
        assert warns(server, "class WIDE no longer meets its intent")
        assert "BELOW INTENT" in server.admin("status")
        with urllib.request.urlopen(f"{server.url('admin')}/metrics") as response:
            metrics = response.read().decode()
        assert 'enfilade_class_intent_met{class="WIDE"} 0' in metrics
        assert 'enfilade_class_writable{class="WIDE"} 1' in metrics


def test_the_suggestion_for_another_class_converts_its_buckets(tmp_path):
    with start(tmp_path, 6, 1) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="photos")
        query(server, "class add NARROW --profile 2+2 --compression zstd")
        query(server, "bucket set photos --class NARROW --wait")
        assert suggested(server) == []
        server.refresh()
        keys = write(s3, "photos", 4)
        commands = [
            "enfilade class add WIDE --profile 4+2 --compression zstd",
            "enfilade bucket set photos --class WIDE",
        ]
        cluster.wait_for(lambda: suggested(server) == commands)
        assert all(command in server.admin("status") for command in commands)
        server.admin(*commands[0].split()[1:])
        server.admin(*commands[1].split()[1:], "--wait")
        verify(s3, "photos", keys, "WIDE")
        assert suggested(server) == []


def test_the_data_of_a_pool_stays_on_its_drives(tmp_path):
    with start(tmp_path, 7, 2) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="hot")
        first = [one["id"] for one in query(server, "drive list") if one["slot"] == 0]
        fast = "class add FAST --profile 3+2 --survive-enclosures 2 --pool TLC"
        assert "no drive has the label" in refusal(server, fast)
        server.admin("drive", "label", "TLC", *first[:3])
        assert "2 more enclosures with drives labelled TLC" in refusal(server, fast)
        server.admin("drive", "label", "tlc", *first)
        assert query(server, fast)["drives"] == 7
        server.refresh()
        keys = write(s3, "hot", 8, StorageClass="FAST")
        assert members(server, "3+2") <= set(first)
        found = holders(server)
        assert len(found) == 3 and found <= set(first)

        drained, relabelled, failed = found
        server.admin("drive", "drain", drained)
        server.admin("drive", "label", "QLC", relabelled)
        pool = set(first) - {drained, relabelled}
        cluster.wait_for(lambda: members(server, "3+2") == pool)
        cluster.wait_for(lambda: len(holders(server) & pool) == 3)
        verify(s3, "hot", keys, "FAST")

        assert "class FAST is left with too few drives" in refusal(
            server, f"drive label - {failed}"
        )
        assert failed in labelled(server, "TLC")
        assert query(server, f"drive label - {failed} --force")["warnings"]
        assert warns(server, "class FAST no longer meets its intent")
        server.admin("drive", "label", "TLC", failed)
        assert query(server, "class show FAST")["meets_intent"]

        old = next(one for one in query(server, "drive list") if one["id"] == failed)
        server.admin("drive", "fail", failed)
        folder = (server.folder / old["folder"]).with_name("spare")
        new = query(server, f"drive replace {failed} {folder}")["drive"]
        cluster.wait_for(lambda: new in labelled(server, "TLC"))
        cluster.wait_for(lambda: members(server, "3+2") == pool - {failed} | {new})
        verify(s3, "hot", keys, "FAST")


def test_a_removed_class_keeps_its_objects_and_its_name(tmp_path):
    with start(tmp_path, 6, 1) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="logs")

        def add(name):
            with contextlib.suppress(AssertionError):
                return query(server, f"class add {name} --profile 3+2")["name"]
            return None

        with ThreadPoolExecutor(4) as threads:
            (name,) = filter(None, threads.map(add, ["COLD", "cold", "Cold", "COLD"]))
        tier = tmp_path / "tier"
        tier.mkdir()
        assert "name of a storage class" in refusal(server, f"tier add COLD {tier}")
        server.admin("tier", "add", "TAPE", str(tier))
        assert "tier TAPE has that name" in refusal(server, "class add tape")

        server.admin("bucket", "set", "logs", "--class", name, "--wait")
        assert "it is the class of 1 bucket" in refusal(server, f"class remove {name}")
        server.admin("bucket", "set", "logs", "--class", "STANDARD", "--wait")
        transition = {"Days": 30, "StorageClass": name}
        rule = {"Status": "Enabled", "Filter": {}, "Transitions": [transition]}
        s3.put_bucket_lifecycle_configuration(
            Bucket="logs", LifecycleConfiguration={"Rules": [rule]}
        )
        assert "lifecycle" in refusal(server, f"class remove {name}")
        s3.delete_bucket_lifecycle(Bucket="logs")

        keys = write(s3, "logs", 2, StorageClass=name)
        cluster.wait_for(lambda: query(server, f"class show {name}")["stored_bytes"] >= SIZE)
        assert "stay readable" in server.admin("class", "remove", name)
        server.refresh()
        verify(s3, "logs", keys, name)
        with pytest.raises(ClientError, match="InvalidStorageClass"):
            write(s3, "logs", 1, StorageClass=name)
        assert "may still be stored" in refusal(server, f"class add {name} --profile 2+2")
        assert add(name) == name
        server.refresh()
        verify(s3, "logs", write(s3, "logs", 3, StorageClass=name), name)
