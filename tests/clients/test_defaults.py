"""awscrt, s5cmd, Terraform, `mc event add` and AWS's event parsers, on their defaults."""

import json
import os
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from botocore.exceptions import ClientError

from cluster import ROOT, run, wait_for

KEYS = {"AWS_ACCESS_KEY_ID": ROOT[0], "AWS_SECRET_ACCESS_KEY": ROOT[1], "AWS_REGION": "us-east-1"}
CRT_DOWNLOAD = """
import os, sys
from awscrt import auth, http, s3
address, path = sys.argv[1:]
keys = [os.environ[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")]
signing = s3.create_default_s3_signing_config(
    region="us-east-1", credential_provider=auth.AwsCredentialsProvider.new_static(*keys))
plain = s3.S3RequestTlsMode.DISABLED
client = s3.S3Client(region="us-east-1", signing_config=signing, tls_mode=plain)
request = http.HttpRequest("GET", path, http.HttpHeaders([("Host", address)]))
show = lambda chunk, **_: print(chunk.decode(), end="")
download = client.make_request(type=s3.S3RequestType.GET_OBJECT, request=request, on_body=show)
download.finished_future.result()
"""
PARSE_EVENTS = """
import json, sys
from aws_lambda_powertools.utilities.parser.models import S3Model
for event in json.loads(sys.argv[1]):
    print(S3Model(**event).Records[0].eventName)
"""
TERRAFORM = """
variable "url" {}
variable "team" {}
provider "aws" {
  s3_use_path_style = true
  endpoints {
    s3        = var.url
    s3control = var.url
    sts       = var.url
    iam       = var.url
  }
}
resource "aws_s3_bucket" "masters" {
  bucket = "terraformed"
  tags   = { team = var.team }
}
"""


@pytest.mark.parametrize("body", ["", "text"])
def test_the_crt_client_downloads(server, s3, bucket, body):
    s3.put_object(Bucket=bucket, Key="_SUCCESS", Body=body.encode())
    command = (os.environ["CRT_PYTHON"], "-c", CRT_DOWNLOAD, server.address, f"/{bucket}/_SUCCESS")
    assert run(*command, env=KEYS) == body


def test_s5cmd_moves_the_key_that_it_names(server, s3, bucket):
    for key in ("a b", "a+b", "c+d"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    for key in ("a b", "c+d", "a+b"):
        names = (f"s3://{bucket}/{key}", f"s3://{bucket}/moved/{key}")
        run(os.environ["S5CMD"], "--endpoint-url", server.url(), "mv", *names, env=KEYS)
        assert s3.get_object(Bucket=bucket, Key=f"moved/{key}")["Body"].read() == key.encode()


def test_a_plus_in_a_copy_source_is_authorized_as_the_key_that_is_read(server, s3, bucket):
    for key in ("secret plan", "secret+plan", "only+plus"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "*"}
    deny["Condition"] = {"StringEquals": {"s3:x-amz-copy-source": f"{bucket}/secret plan"}}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": deny}))

    def unescape(request, **_):
        source = request.headers["x-amz-copy-source"].replace("%2B", "+")
        request.headers.replace_header("x-amz-copy-source", source)

    s3.meta.events.register("before-sign.s3.CopyObject", unescape)
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/secret+plan")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/only+plus")
    assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == b"only+plus"


def test_errors_carry_the_fields_of_s3(server, s3, bucket):
    s3.put_object(Bucket=bucket, Key="k", Body=b"123")
    at, stranger = {"Bucket": bucket, "Key": "k"}, server.client("s3", ("nobody", "no-secret"))
    for call, arguments, expected in [
        (s3.get_object, {"Key": "<a>&é"}, {"Key": "<a>&é"}),
        (s3.get_object, {"Key": "\x01"}, {"Code": "NoSuchKey", "Resource": f"/{bucket}/%01"}),
        (s3.get_object, {"Bucket": "none"}, {"BucketName": "none"}),
        (s3.get_object, {"Range": "bytes=5-"}, {"ActualObjectSize": "3"}),
        (s3.get_object, {"IfMatch": "other"}, {"Condition": "If-Match"}),
        (s3.list_parts, {"UploadId": "none"}, {"UploadId": "none"}),
        (s3.copy_object, {"CopySource": f"{bucket}/gone"}, {"Key": "gone"}),
        (stranger.get_object, {}, {"AWSAccessKeyId": "nobody"}),
    ]:
        with pytest.raises(ClientError) as caught:
            call(**at | arguments)
        assert expected.items() <= caught.value.response["Error"].items()
        assert caught.value.response["ResponseMetadata"]["HostId"]


def test_terraform_creates_changes_and_destroys_a_tagged_bucket(server, s3, tmp_path):
    (tmp_path / "main.tf").write_text(TERRAFORM)
    # Every request goes to the gateway, also those for which the provider prefixes the host name.
    env = KEYS | {"CHECKPOINT_DISABLE": "1", "TF_VAR_url": server.url()}
    env |= {"HTTP_PROXY": server.url(), "HTTPS_PROXY": server.url()}

    def terraform(*words, team="post"):
        command = (os.environ["TERRAFORM"], f"-chdir={tmp_path}", *words, "-no-color")
        run(*command, env=env | {"TF_VAR_team": team})

    terraform("init", f"-plugin-dir={os.environ['TERRAFORM_PLUGINS']}")
    for team in ("post", "sound"):
        terraform("apply", "-auto-approve", team=team)
        tags = s3.get_bucket_tagging(Bucket="terraformed")["TagSet"]
        assert tags == [{"Key": "team", "Value": team}]
    terraform("plan", "-detailed-exitcode", team="sound")
    terraform("destroy", "-auto-approve")
    assert "terraformed" not in [one["Name"] for one in s3.list_buckets()["Buckets"]]


@pytest.fixture
def webhook():
    """Returns its URL, and the path and the body of each request."""
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            received.append((self.path, json.loads(body)))
            self.send_response(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as hook:
        threading.Thread(target=hook.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{hook.server_port}", received
        hook.shutdown()


def test_mc_subscribes_and_powertools_parses_the_events(server, s3, bucket, webhook):
    url, received = webhook
    token = f"T0KEN{time.time_ns()}"
    assert token not in server.admin("remote", "add", "HOOK", f"{url}/hook?token={token}", "--json")
    env = {"MC_HOST_test": f"http://{ROOT[0]}:{ROOT[1]}@{server.address}"}
    run(os.environ["MC"], "event", "add", f"test/{bucket}", "arn:minio:sqs::HOOK:webhook", env=env)
    listed = run(os.environ["MC"], "event", "ls", f"test/{bucket}", env=env)
    assert "ObjectRemoved" in listed and "ObjectAccessed" not in listed
    stored = s3.put_object(Bucket=bucket, Key="a b", Body=b"1")
    s3.delete_object(Bucket=bucket, Key="a b")
    wait_for(lambda: len(received) >= 2)
    assert {path for path, _ in received} == {f"/hook?token={token}"}
    events = [event for _, event in received]
    names = run(os.environ["CRT_PYTHON"], "-c", PARSE_EVENTS, json.dumps(events)).split()
    assert names == ["ObjectCreated:Put", "ObjectRemoved:Delete"]
    elements = events[0]["Records"][0]["responseElements"]
    assert elements["x-amz-request-id"] == stored["ResponseMetadata"]["RequestId"]
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={})
