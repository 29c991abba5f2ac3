import http.client
from urllib.parse import urlsplit

import pytest
import urllib3

pytestmark = pytest.mark.quick


def send(method, url, body=None, headers=None):
    """Sends a request without credentials. Returns the status and the body."""
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=240)
    try:
        connection.request(method, f"{parts.path}?{parts.query}", body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


@pytest.mark.parametrize("key", ["plain", "a folder/naïve+100%&=?.txt"])
def test_default_presigned_urls_write_and_read(s3, bucket, key):
    at, body = {"Bucket": bucket, "Key": key}, bytes(range(256)) * 400
    assert send("PUT", s3.generate_presigned_url("put_object", at), body) == (200, b"")
    assert s3.get_object(**at)["Body"].read() == body
    assert send("GET", s3.generate_presigned_url("get_object", at)) == (200, body)
    download = at | {"ResponseContentDisposition": 'attachment; filename="a b.txt"'}
    assert send("GET", s3.generate_presigned_url("get_object", download)) == (200, body)


def test_a_presigned_upload_takes_only_the_signed_content_type(s3, bucket):
    at = {"Bucket": bucket, "Key": "picture"}
    url = s3.generate_presigned_url("put_object", at | {"ContentType": "image/png"})
    assert send("PUT", url, b"bytes", {"Content-Type": "text/html"})[0] == 403
    assert send("PUT", url, b"bytes", {"Content-Type": "image/png"}) == (200, b"")
    stored = s3.get_object(**at)
    assert (stored["ContentType"], stored["Body"].read()) == ("image/png", b"bytes")


def test_a_presigned_url_permits_only_its_request_until_it_expires(s3, bucket):
    for key in ("public", "secret"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    at = {"Bucket": bucket, "Key": "public"}
    url = s3.generate_presigned_url("get_object", at)
    assert send("GET", url.replace("/public?", "/secret?"))[0] == 403
    assert send("DELETE", url)[0] == 403
    assert send("GET", s3.generate_presigned_url("get_object", at, ExpiresIn=-60))[0] == 403
    assert send("GET", url) == (200, b"public")


@pytest.mark.parametrize("version", ["s3", "s3v4"])
@pytest.mark.parametrize("is_temporary", [False, True])
def test_a_presigned_form_uploads_within_its_limits(server, s3, bucket, version, is_temporary):
    signer = server.client("s3", signature_version=version)
    if is_temporary:
        keys = server.client("sts").get_session_token()["Credentials"]
        pair = (keys["AccessKeyId"], keys["SecretAccessKey"])
        signer = server.client("s3", pair, keys["SessionToken"], signature_version=version)
    limits = [["content-length-range", 1, 5]]
    form = signer.generate_presigned_post(bucket, "up/${filename}", Conditions=limits)

    def post(content, **changes):
        fields = form["fields"] | changes | {"file": ("é.txt", content)}
        body, content_type = urllib3.encode_multipart_formdata(fields)
        return send("POST", form["url"], body, {"Content-Type": content_type})[0]

    assert post(b"small") == 204
    assert post(b"too large") == 400
    assert post(b"small", key="elsewhere") == 403
    assert post(b"small", policy=form["fields"]["policy"] + " ") == 403
    assert s3.get_object(Bucket=bucket, Key="up/é.txt")["Body"].read() == b"small"
