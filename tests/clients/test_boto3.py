import http.client
from urllib.parse import urlsplit

import pytest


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
