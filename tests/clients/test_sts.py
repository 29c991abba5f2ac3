import json

import pytest
from botocore.exceptions import ClientError

ACCOUNT = "arn:aws:iam::000000000000"


def policy(**statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow"} | statement]})


def session(server, service, response):
    keys = response["Credentials"]
    pair = (keys["AccessKeyId"], keys["SecretAccessKey"])
    return server.client(service, pair, keys["SessionToken"])


def test_a_user_assumes_a_role_with_a_session_policy(server, bucket, tmp_path):
    sts = server.client("sts", server.add_user("operator"))
    trust = tmp_path / "trust.json"
    trust.write_text(policy(Action="sts:AssumeRole", Principal={"AWS": f"{ACCOUNT}:user/operator"}))
    server.admin("role", "add", "writer", "--trust", trust)
    server.admin("policy", "attach", "readwrite", "--role", "writer")
    server.refresh()
    role = {"RoleArn": f"{ACCOUNT}:role/writer", "RoleSessionName": "job"}
    limit = policy(Action="s3:*", Resource=f"arn:aws:s3:::{bucket}/jobs/*")
    response = sts.assume_role(**role, Policy=limit)
    identity = session(server, "sts", response).get_caller_identity()
    assert identity["Arn"] == response["AssumedRoleUser"]["Arn"]
    assert identity["UserId"] == response["AssumedRoleUser"]["AssumedRoleId"]

    s3 = session(server, "s3", response)
    s3.put_object(Bucket=bucket, Key="jobs/1", Body=b"result")
    assert s3.get_object(Bucket=bucket, Key="jobs/1")["Body"].read() == b"result"
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.put_object(Bucket=bucket, Key="other", Body=b"")
    with pytest.raises(sts.exceptions.MalformedPolicyDocumentException):
        sts.assume_role(**role, Policy="{}")
    with pytest.raises(ClientError, match="AccessDenied"):
        server.client("sts", server.add_user("stranger")).assume_role(**role)


def test_a_session_token_ends_when_its_user_is_disabled(server, bucket):
    sts = server.client("sts", server.add_user("leaver", "readwrite"))
    s3 = session(server, "s3", sts.get_session_token())
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    server.admin("user", "disable", "leaver")
    server.refresh()
    with pytest.raises(ClientError, match="InvalidToken"):
        s3.get_object(Bucket=bucket, Key="k")
    with pytest.raises(ClientError, match="InvalidClientTokenId"):
        sts.get_caller_identity()
