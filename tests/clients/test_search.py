"""`enfilade search` and jobs with `--where`, against one process per enclosure."""

import json
import os
import re
import subprocess
import urllib.error
import urllib.request
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlencode

import pytest
from test_discovery import SMALL, targets
from test_qos import apply, metric

import cluster
from cluster import LOGIN, ROOT, wait_for


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    with cluster.start(tmp_path_factory.mktemp("search"), *SMALL, "--processes") as server:
        yield server
    cluster.remove(server.folder / "data")


def put(s3, bucket, key, tags=None, **options):
    s3.put_object(Bucket=bucket, Key=key, Body=b"bytes", Tagging=urlencode(tags or {}), **options)


def command(server, *arguments, keys=ROOT, admin=None):
    env = os.environ | LOGIN | {"ENFILADE_ADMIN": admin or server.url("admin")}
    if keys != ROOT:
        env |= {"ENFILADE_ACCESS_KEY": keys[0], "ENFILADE_SECRET_KEY": keys[1]}
    return subprocess.run(
        [os.environ["ENFILADE"], *arguments],
        env=env,
        capture_output=True,
        text=True,
        timeout=cluster.TIMEOUT,
        check=False,
    )


def search(server, *arguments, **options):
    done = command(server, "search", *arguments, "--json", **options)
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def found(server, *arguments, **options):
    return [one["key"] for one in search(server, *arguments, **options)]


def page(admin, **body):
    request = urllib.request.Request(f"{admin}/admin/v1/search", json.dumps(body).encode())
    request.add_header("Authorization", f"Basic {b64encode(':'.join(ROOT).encode()).decode()}")
    with urllib.request.urlopen(request, timeout=cluster.TIMEOUT) as response:
        return json.load(response)


def test_fields_are_found_and_printed_safely(server, s3, bucket):
    odd = "b/\x1b[2J\n\u202e'é\".mp4"
    tags = {"show": "north", "Cost Center": "42", "a.b": "c"}
    put(s3, bucket, odd, tags, Metadata={"Camera-Id": "A7"}, ContentType="video/mp4")
    put(s3, bucket, "a", {"show": "south"})
    put(s3, bucket, "c", ContentType="text/plain")
    for expression in [
        "tags.show = 'north' AND size = 5",
        """tags."Cost Center" > 41 AND tags."a.b" = 'c'""",
        """meta."camera-id" = 'A7' AND content_type LIKE 'video/%'""",
        "key LIKE '%''é%' AND modified > '2020-01-01T00:00:00Z' AND size < 1e9",
    ]:
        assert found(server, bucket, expression) == [odd], expression
    assert found(server, bucket, "tags.show IS MISSING") == ["c"]
    assert found(server, bucket, "video.height >= 2160") == []
    assert found(server, bucket, "--limit", "2") == ["a", odd]
    [one] = search(server, bucket, "--prefix", "b/")
    assert (one["tags"], one["meta"], one["class"]) == (tags, {"camera-id": "A7"}, "STANDARD")
    for flags in ([], ["--json"]):
        lines = server.admin("search", bucket, *flags).split("\n")
        assert len(lines) == 4 and all(line.isprintable() for line in lines), lines


def test_mistakes_are_explained(server, bucket):
    for arguments, reason in [
        ((bucket, "size >"), "invalid search expression"),
        ((bucket, "tags.show = north"), "single quotes"),
        ((bucket, "(" * 20_000 + "size > 1" + ")" * 20_000), "invalid search expression"),
        (("absent", "size > 1"), "does not exist"),
    ]:
        done = command(server, "search", *arguments)
        assert (done.returncode, done.stdout) == (1, "") and reason in done.stderr, done.stderr


def test_every_field_of_the_manual_is_accepted(server, s3, bucket):
    manual = (Path(__file__).parents[2] / "docs/reference/extracted-fields.md").read_text()
    table = manual.split("## Fields")[1].split("## Formats")[0]
    names = set(re.findall(r"`([a-z]+\.[a-z_]+)`", table))
    assert len(names) >= 35
    put(s3, bucket, "a")
    assert found(server, bucket, " AND ".join(f"{name} IS MISSING" for name in names)) == ["a"]


def test_pages_continue_on_any_process_and_across_a_split(server, s3, bucket):
    keys = [f"{number:04}" for number in range(1100)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: put(s3, bucket, key), keys))
    wait_for(lambda: len(targets(server.url("admin"))) == 4)
    admins = [f"http://{address}" for address in targets(server.url("admin"))]
    first = page(admins[0], bucket=bucket, limit=300)
    server.admin("partition", "split", "1", "--at", f"{bucket}/0500")
    wait_for(lambda: len(json.loads(server.admin("partition", "list", "--json"))) > 2)
    for admin in admins:
        rest = page(admin, bucket=bucket, after=first["next"])
        assert [one["key"] for one in first["objects"] + rest["objects"]] == keys
        assert rest["next"] is None
        assert found(server, bucket, "size = 5", admin=admin) == keys
    assert found(server, bucket, "--limit", "1001") == keys[:1001]
    with pytest.raises(urllib.error.HTTPError, match="400"):
        page(admins[0], bucket=bucket, after=first["next"][:-8])


def test_a_user_needs_s3_permissions_and_no_others(server, s3, bucket):
    for key in ("open/a", "secret/b"):
        put(s3, bucket, key, {"show": "north"})
    keys = server.add_user("searcher")
    assert "s3:ListBucket" in command(server, "search", bucket, keys=keys).stderr
    statement = {
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["s3:ListBucket", "s3:GetObject"],
        "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/open/*"],
        "Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}},
    }
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    server.refresh()
    [one] = search(server, bucket, keys=keys)
    assert one["key"] == "open/a" and "tags" not in one
    assert found(server, bucket, "tags.show = 'north'", keys=keys) == []
    assert "access denied" in command(server, "status", keys=keys).stderr


def test_a_search_is_charged_to_its_bucket(server, s3, bucket):
    for number in range(20):
        put(s3, bucket, f"{number:0>1000}")
    apply(server, "bucket", bucket, "--bandwidth", "64KiB")
    assert found(server, bucket, "size = 0") == []
    assert metric(server, "requests", f"bucket/{bucket}") >= 1
    assert metric(server, "bytes", f"bucket/{bucket}") >= 20_000


def test_a_search_selects_the_objects_of_a_job(server, s3, bucket, tmp_path):
    for key, show in [("a", "north"), ("b", "north"), ("c", "south")]:
        put(s3, bucket, key, {"show": show})
    server.admin("tier", "add", "COLD", str(tmp_path))
    for expression in ("show = 'north'", "size >", " "):
        done = command(server, "tier", "migrate", bucket, "--where", expression)
        assert done.returncode == 1 and "search expression" in done.stderr, done.stderr
    assert bucket not in server.admin("job", "list")
    odd = (f"{bucket}/\x1b[2J", "--where", "key = '\u202e'", "--dry-run")
    assert server.admin("tier", "migrate", *odd).strip().isprintable()
    server.admin("tier", "migrate", bucket, "--where", "tags.show = 'north'", "--wait")
    assert "where tags.show = 'north'" in server.admin("job", "list")
    assert found(server, bucket, "location = 'migrated' AND class = 'COLD'") == ["a", "b"]
    recall = ("tier", "recall", bucket, "--drop-remote", "--wait")
    server.admin(*recall, "--where", "location = 'migrated' AND key <> 'a'")
    assert [one["location"] for one in search(server, bucket)] == ["migrated", "local", "local"]
    assert s3.get_object(Bucket=bucket, Key="b")["Body"].read() == b"bytes"
