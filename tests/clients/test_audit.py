"""The audit log of `enfilade up`, as an operator reads it."""

import base64
import http.client
import json
import os
import socket
import subprocess
import urllib.parse
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from capabilities import require

import cluster

SMALL = ("--drives", "1", "--drive-capacity", "256MiB")


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("audit")
    with cluster.start(folder, *SMALL, "--audit-log", "log/audit.log") as server:
        yield server
    cluster.remove(folder)


def read(path):
    """The complete lines of a file that is being written."""
    try:
        return [json.loads(line) for line in path.read_bytes().split(b"\n")[:-1]]
    except FileNotFoundError:
        # The file is being rotated.
        return []


def find(server, file="log/audit.log", **fields):
    """Waits for the only line with these fields."""

    def matches():
        return [line for line in read(server.folder / file) if fields.items() <= line.items()]

    cluster.wait_for(matches)
    (line,) = matches()
    return line


def line_of(server, response):
    return find(server, request_id=response["ResponseMetadata"]["RequestId"])


def refusal(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    return raised.value.response


def check(line, **fields):
    assert {name: line.get(name) for name in fields} == fields


def send(address, method, target, body=None, headers=None):
    connection = http.client.HTTPConnection(address, timeout=cluster.TIMEOUT)
    connection.request(method, target, body, headers or {})
    response = connection.getresponse()
    response.body = response.read()
    connection.close()
    return response


def target_of(url):
    parts = urllib.parse.urlsplit(url)
    return f"{parts.path}?{parts.query}"


def basic(user, password):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


def test_object_requests(server, s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    key = 'é "a"\n\x1b[2J'
    put = s3.put_object(Bucket=bucket, Key=key, Body=b"x" * 1000)
    line = line_of(server, put)
    check(line, type="s3", user="root", access_key="tester", client="127.0.0.1", tls=False)
    check(line, operation="PutObject", bucket=bucket, key=key, version_id=put["VersionId"])
    check(line, gateway=server.address, status=200, bytes_in=1000, bytes_out=0, cut_short=False)
    assert line["user_agent"].startswith("Boto3") and len(line["user_agent"]) <= 255
    assert 0 < line["first_byte_ms"] <= line["duration_ms"]
    get = s3.get_object(Bucket=bucket, Key=key, Range="bytes=0-9")
    get["Body"].read()
    check(line_of(server, get), status=206, bytes_out=10, cut_short=False)
    head = s3.head_object(Bucket=bucket, Key=key)
    check(line_of(server, head), operation="HeadObject", bytes_out=0, cut_short=False)
    missing = refusal(s3.head_object, Bucket=bucket, Key="missing")
    check(line_of(server, missing), status=404, error="NoSuchKey", cut_short=False)
    copy = s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": key})
    check(line_of(server, copy), key="copy", copy_source=f"{bucket}/{key}")
    failed = refusal(s3.copy_object, Bucket=bucket, Key="copy", CopySource=f"{bucket}/missing")
    check(line_of(server, failed), status=404, error="NoSuchKey")


def test_a_multiple_delete_names_each_key(server, s3, bucket):
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject"}
    policy = {"Statement": [deny | {"Resource": f"arn:aws:s3:::{bucket}/kept"}]}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))
    user = server.client("s3", server.add_user("deleter", "readwrite"))
    delete = {"Objects": [{"Key": "gone"}, {"Key": "kept"}], "Quiet": True}
    line = line_of(server, user.delete_objects(Bucket=bucket, Delete=delete))
    objects = [{"key": "gone", "result": "deleted"}, {"key": "kept", "result": "AccessDenied"}]
    check(line, user="deleter", status=200, objects=objects)


def test_refused_requests_and_secrets(server, s3, bucket):
    keys = server.add_user("nobody")
    denied = refusal(server.client("s3", keys).get_object, Bucket=bucket, Key="key")
    check(line_of(server, denied), user="nobody", access_key=keys[0], error="AccessDenied")
    wrong = refusal(server.client("s3", (keys[0], "wrong")).list_buckets)
    line = line_of(server, wrong)
    check(line, user="(unauthenticated)", claimed_key=keys[0], access_key=None, arn=None)
    secret = "s3cr" * 10
    swapped = refusal(server.client("s3", (secret, keys[0])).list_buckets)
    check(line_of(server, swapped), claimed_key="s3cr...", error="InvalidAccessKeyId")
    link = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"}, ExpiresIn=-9)
    for method, target, fields in [
        ("GET", target_of(link), {"user": "(unauthenticated)", "claimed_key": "tester"}),
        ("GET", f"/{bucket}/key", {"user": "anonymous", "error": "AccessDenied"}),
        ("GET", f"/{bucket}/key?AWSAccessKeyId=x", {"user": "anonymous", "claimed_key": None}),
        ("GET", "/NOT_A_BUCKET", {"operation": "Unknown", "error": "InvalidBucketName"}),
        ("OPTIONS", target_of(link), {"user": "anonymous", "operation": "Preflight"}),
    ]:
        response = send(server.address, method, target)
        line = find(server, request_id=response.getheader("x-amz-request-id"))
        check(line, status=response.status, **fields)
    text = (server.folder / "log/audit.log").read_text()
    assert not [word for word in (secret, keys[1], cluster.ROOT[1], "Signature=") if word in text]


def test_sessions_and_forms(server, s3, bucket):
    issued = server.client("sts", server.add_user("parent", "readwrite")).get_session_token()
    session = issued["Credentials"]
    keys = (session["AccessKeyId"], session["SecretAccessKey"])
    check(find(server, issued_key=keys[0]), operation="GetSessionToken", user="parent")
    form = server.client("s3", keys, session["SessionToken"]).generate_presigned_post(bucket, "f")
    parts = [(f'name="{name}"', value) for name, value in form["fields"].items()]
    parts.append(('name="file"; filename="f"', "data"))
    body = "".join(f"--b\r\nContent-Disposition: form-data; {n}\r\n\r\n{v}\r\n" for n, v in parts)
    headers = {"Content-Type": "multipart/form-data; boundary=b"}
    response = send(server.address, "POST", f"/{bucket}", body + "--b--\r\n", headers)
    line = find(server, request_id=response.getheader("x-amz-request-id"))
    check(line, operation="PostObject", key="f", user="parent", access_key=keys[0], status=204)
    assert session["SessionToken"] not in (server.folder / "log/audit.log").read_text()


def test_a_refused_role_is_named(server):
    role = "arn:aws:iam::000000000000:role/missing"
    refusal(server.client("sts").assume_role, RoleArn=role, RoleSessionName="session")
    check(find(server, role=role), operation="AssumeRole", error="AccessDenied", issued_key=None)


def test_abandoned_transfers(server, s3, bucket):
    size = 32 << 20
    s3.put_object(Bucket=bucket, Key="large", Body=bytes(size))
    get = s3.get_object(Bucket=bucket, Key="large")
    get["Body"].read(1)
    get["Body"].close()
    line = line_of(server, get)
    assert line["cut_short"] and 0 < line["bytes_out"] < size
    link = s3.generate_presigned_url("put_object", {"Bucket": bucket, "Key": "half"})
    head = f"PUT {target_of(link)} HTTP/1.1\r\nHost: {server.address}\r\nContent-Length: 9\r\n\r\n"
    host, port = server.address.split(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(head.encode() + b"half")
    line = find(server, bucket=bucket, key="half")
    assert line["bytes_in"] == 4 and line["status"] in (400, None)


def test_admin_changes_and_logins(server):
    address = server.run_file()["admin"]
    before = len(read(server.folder / "log/audit.log"))
    server.admin("status")
    root = basic(*cluster.ROOT)
    assert send(address, "POST", "/admin/v1/activity/requests", "{}", root).status == 200
    keys = server.add_user("operator")
    for credentials, fields in [
        (keys, {"user": "operator", "status": 403}),
        ((keys[0], "wrong"), {"user": "(unauthenticated)", "claimed_key": keys[0], "status": 401}),
    ]:
        response = send(address, "POST", "/admin/v1/settings?x=1", "{}", basic(*credentials))
        line = find(server, request_id=response.getheader("x-enfilade-request-id"))
        check(line, type="admin", method="POST", path="/admin/v1/settings", **fields)
    for login, fields in [
        (keys, {"user": "operator", "status": 200}),
        (keys[::-1], {"user": "(unauthenticated)", "claimed_key": "(unknown)", "status": 401}),
    ]:
        body = json.dumps({"access_key": login[0], "secret_key": login[1]})
        headers = {"x-enfilade-csrf": "none", "Content-Type": "application/json"}
        response = send(address, "POST", "/console/api/session", body, headers)
        check(find(server, request_id=response.getheader("x-enfilade-request-id")), **fields)
    for path, headers in [("token", root), ("status", basic("tester", "wrong"))]:
        response = send(address, "GET", f"/admin/v1/{path}", None, headers)
        find(server, request_id=response.getheader("x-enfilade-request-id"))
    lines = [one for one in read(server.folder / "log/audit.log")[before:] if "path" in one]
    assert [line["status"] for line in lines] == [200, 403, 401, 200, 401, 200, 401]
    assert lines[0]["user"] == "root" and keys[1] not in json.dumps(lines)


def test_each_process_has_a_log_and_files_are_rotated(tmp_path):
    flags = ("--processes", "--audit-log", "log/a.log", "--audit-file-size", "64KiB")
    with cluster.start(tmp_path, *SMALL, *flags, "--audit-files", "3") as server:
        for number in range(300):
            last = send(server.address, "GET", f"/bucket/{number:01000}")
        log = tmp_path / "log"
        identifier = last.getheader("x-amz-request-id")
        find(server, "log/a.log", request_id=identifier)
        files = [log / name for name in ("a.log.2", "a.log.1", "a.log")]
        assert set(log.glob("a.log*")) == set(files)
        assert all(file.stat().st_size <= 64 << 10 for file in files)
        numbers = sorted(int(line["key"]) for file in files for line in read(file))
        assert numbers == list(range(numbers[0], 300))
        child = server.run_file()["enclosures"][2]["admin"]
        send(child, "POST", "/admin/v1/unknown", "{}", basic(*cluster.ROOT))
        check(find(server, "log/a-enclosure-3.log", type="admin"), user="root", status=404)
    cluster.remove(tmp_path)


def test_a_full_device_drops_lines_and_the_log_says_how_many(tmp_path):
    require("mount")
    (tmp_path / "log").mkdir()
    script = 'mount -t tmpfs -o size=64k none log && head -c 48k /dev/zero >log/filler && exec "$@"'
    command = ["unshare", "--mount", "sh", "-c", script, "sh", os.environ["ENFILADE"], "up", *SMALL]
    command += ["--s3", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--audit-log", "log/audit.log"]
    with cluster.background(command, tmp_path, lambda out: "ready" in out, cluster.LOGIN) as up:
        server, log = cluster.Server(tmp_path, None), Path(f"/proc/{up.pid}/cwd/log")

        def metric(name):
            text = send(server.run_file()["admin"], "GET", "/metrics").body.decode()
            return int(text.split(f"\nenfilade_audit_{name}_total ")[1].split()[0])

        def total(kind):
            lines = read(log / "audit.log")
            return sum(line.get("lines", 1) for line in lines if line["type"] == kind)

        for number in range(50):
            assert send(server.address, "GET", f"/bucket/{number:01000}").status in (403, 404)
        cluster.wait_for(lambda: metric("lines") + metric("dropped_lines") == 50)
        assert metric("dropped_lines") > 0
        (log / "filler").unlink()
        cluster.wait_for(lambda: total("dropped") == metric("dropped_lines"))
        assert total("s3") == metric("lines")
        send(server.address, "GET", "/bucket/after")
        cluster.wait_for(lambda: read(log / "audit.log")[-1].get("key") == "after")
    cluster.remove(tmp_path)


def test_a_bad_path_stops_the_start(tmp_path):
    (tmp_path / "notes").write_text("precious")
    command = [os.environ["ENFILADE"], "up", *SMALL, "--s3", "127.0.0.1:0", "--admin"]
    command += ["127.0.0.1:0", "--audit-log", "notes"]
    done = subprocess.run(
        command, cwd=tmp_path, capture_output=True, text=True, timeout=cluster.TIMEOUT, check=False
    )
    assert done.returncode == 1 and "notes" in done.stderr and "not an audit log" in done.stderr
    assert (tmp_path / "notes").read_text() == "precious"
    with cluster.start(tmp_path, *SMALL, "--audit-log", "audit.log") as server:
        server.client("s3").list_buckets()
        find(server, "audit.log", operation="ListBuckets")
    cluster.remove(tmp_path)
