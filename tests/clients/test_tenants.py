"""The guards around tenants: policies, the audit log, failed logins, join tokens and monitors."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError
from test_audit import find, line_of
from test_discovery import SMALL, get, status

import cluster
from cluster import ROOT, wait_for


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("tenants")
    with cluster.start(folder, *SMALL, "--audit-log", "log/audit.log") as server:
        yield server
    cluster.remove(folder)


def attempt(server, *words):
    env = os.environ | cluster.LOGIN | {"ENFILADE_ADMIN": server.url("admin")}
    command = [os.environ["ENFILADE"], *words]
    return subprocess.run(command, env=env, capture_output=True, text=True, check=False)


def set_policy(s3, bucket, *changes):
    base = {"Effect": "Deny", "Principal": "*", "Resource": f"arn:aws:s3:::{bucket}/*"}
    policy = {"Version": "2012-10-17", "Statement": [base | one for one in changes]}
    return s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy))


def test_doctor_names_a_policy_whose_user_is_gone(server, s3, bucket):
    denial = {"Action": "s3:GetObject", "Principal": {"AWS": "arn:aws:iam::000000000000:user/eve"}}
    with pytest.raises(ClientError, match="MalformedPolicy.*does not exist"):
        set_policy(s3, bucket, denial)
    server.admin("user", "add", "eve")
    stored = set_policy(s3, bucket, denial)
    assert "user/eve" in line_of(server, stored)["parameters"]["body"]
    assert bucket not in attempt(server, "doctor").stdout
    server.admin("user", "remove", "eve")
    assert f"the policy of bucket {bucket}" in attempt(server, "doctor").stdout
    s3.put_object(Bucket=bucket, Key="still-loads")


def test_a_policy_for_conditional_writes_allows_multipart_uploads(s3, bucket):
    condition = {"Null": {"s3:if-none-match": True}, "Bool": {"s3:ObjectCreationOperation": True}}
    set_policy(s3, bucket, {"Action": "s3:PutObject", "Condition": condition})
    at = {"Bucket": bucket, "Key": "k"}
    at["UploadId"] = s3.create_multipart_upload(**at)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**at, PartNumber=1, Body=b"1")["ETag"]}
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.complete_multipart_upload(**at, MultipartUpload={"Parts": [part]})
    s3.complete_multipart_upload(**at, MultipartUpload={"Parts": [part]}, IfNoneMatch="*")


def test_a_version_2_link_is_limited_in_lifetime_and_age(s3, bucket):
    s3.put_object(Bucket=bucket, Key="k")

    def visit(seconds):
        url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"}, seconds)
        assert "AWSAccessKeyId" in url
        return status(url)

    assert [visit(seconds) for seconds in (60, 7 * 86400, 3650 * 86400)] == [200, 200, 403]
    old = {"NumericGreaterThan": {"s3:signatureAge": 600_000}}
    set_policy(s3, bucket, {"Action": "s3:GetObject", "Condition": old})
    assert visit(3600) == 403


def test_audit_lines_have_parameters_and_no_secrets(server, s3):
    server.admin("user", "add", "carol", "--access-key", "carol-key", "--secret-key", "T0P-secret")
    server.admin("policy", "attach", "admin", "--user", "carol")
    server.admin("remote", "add", "hook", "http://127.0.0.1:1/hook?token=T0P-secret")
    assert find(server, path="/admin/v1/policies/admin/attach")["parameters"] == {"user": "carol"}
    assert find(server, path="/admin/v1/remotes")["parameters"]["url"].endswith("/hook?...")
    assert attempt(server, "key", "disable", "T0P-secret").returncode != 0
    assert find(server, path="/admin/v1/keys/(unknown)/disable")["status"] == 404
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    deleted = s3.delete_object(Bucket="locked", Key="k", BypassGovernanceRetention=True)
    assert line_of(server, deleted)["parameters"] == {"bypass-governance-retention": "true"}
    files = [path for path in server.folder.rglob("*") if path.is_file()]
    small = [path for path in files if path.stat().st_blocks < 20_000 > path.stat().st_size >> 12]
    assert not [path for path in small if b"T0P-secret" in path.read_bytes()]


def test_floods_of_wrong_secrets_are_refused_while_valid_callers_are_served(server, s3):
    keys, url = server.add_user("guessed", "admin"), f"{server.url('admin')}/admin/v1/users"
    once = {"retries": {"total_max_attempts": 1}, "max_pool_connections": 100}
    valid, wrong = (server.client("s3", one, **once) for one in (keys, (keys[0], "a-wrong-one")))
    valid.list_buckets()

    def guess(_):
        with pytest.raises(ClientError) as caught:
            wrong.list_buckets()
        return caught.value.response["Error"]["Code"]

    with ThreadPoolExecutor(100) as pool:
        codes = pool.map(guess, range(300))
        s3.list_buckets()
        valid.list_buckets()
        server.client("s3", keys, **once).list_buckets()
        assert set(codes) == {"SignatureDoesNotMatch", "SlowDown"}
        statuses = pool.map(lambda _: status(url, keys=(keys[0], "wrong")), range(300))
        assert status(url, keys=ROOT) == status(url, keys=keys) == 200
        assert set(statuses) == {401, 429}


def test_a_monitor_sees_no_key_in_a_partition_range(server, s3, bucket):
    keys, url = server.add_user("watcher", "monitor"), f"{server.url('admin')}/admin/v1"
    s3.put_object(Bucket=bucket, Key="redundancies")
    server.admin("partition", "split", "1", "--at", f"{bucket}/redundancies")
    wait_for(lambda: "redundancies" in get(f"{url}/groups", keys=ROOT))
    for route in ("groups", "status"):
        shown = get(f"{url}/{route}", keys=keys)
        assert f"{bucket}/..." in shown and "redundancies" not in shown


def test_a_search_and_a_dry_run_refuse_a_likely_mistake(server, s3, bucket):
    s3.put_object(Bucket=bucket, Key="Cafe\u0301.JPG", Body=bytes(2000))
    day = s3.head_object(Bucket=bucket, Key="Cafe\u0301.JPG")["LastModified"].date()
    right = f"key ILIKE 'café.jpg' AND size = 2kB AND DATE(modified) = '{day}'"
    found = attempt(server, "search", bucket, right)
    assert (len(found.stdout.splitlines()), found.stderr) == (1, "")
    server.admin("tier", "add", "COLD", server.folder / "cold")
    move = ("tier", "migrate", bucket, "--dry-run", "--where")
    for command in (("search", bucket), move):
        done = attempt(server, *command, "key NOT LIKE '*.jpg'")
        assert done.returncode == 1 and "write '%.jpg'" in done.stderr
