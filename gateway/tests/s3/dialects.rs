//! What particular clients depend on, and their extensions, which must not pass for plain S3.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::faults::raw;
use crate::support::client::{Call, Client, call};
use crate::support::cluster::Cluster;

/// A request from `METHOD PATH?QUERY`.
fn request(line: &'static str) -> Call {
    let (method, target) = line.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = form_urlencoded::parse(query.as_bytes());
    pairs.fold(call(method, path), |all, (name, value)| {
        all.query(&name, &value)
    })
}

/// The header names of the response, as they are on the wire.
async fn spellings(client: &Client, call: Call) -> Vec<String> {
    let call = call.header("connection", "close");
    let (head, body) = raw(client, &call, call.body.len()).await;
    let mut stream = TcpStream::connect(client.address).await.unwrap();
    stream.write_all(&[head, body].concat()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let lines = response.lines().skip(1).take_while(|line| !line.is_empty());
    let names = lines.map(|line| line.split_once(':').unwrap().0.to_owned());
    names.collect()
}

#[tokio::test(start_paused = true)]
async fn header_names_are_spelled_as_in_s3() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let cors = "<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod>\
                <AllowedOrigin>http://a.test</AllowedOrigin><ExposeHeader>ETag</ExposeHeader>\
                <MaxAgeSeconds>1</MaxAgeSeconds></CORSRule></CORSConfiguration>";
    let put = request("PUT /bucket/key")
        .body("data")
        .header("x-amz-meta-colour", "red")
        .header("cache-control", "no-cache")
        .header("content-disposition", "inline")
        .header("content-encoding", "gzip")
        .header("content-language", "en")
        .header("expires", "0");
    let get = || request("GET /bucket/key").header("origin", "http://a.test");
    let preflight = request("OPTIONS /bucket/key")
        .header("origin", "http://a.test")
        .header("access-control-request-method", "GET");
    for (call, expected) in [
        (request("PUT /other"), "Location"),
        (request("PUT /bucket?cors").body(cors), "Date Server"),
        (put, "ETag Content-Length x-amz-request-id"),
        (request("HEAD /bucket/key"), "Content-Length Last-Modified"),
        (get(), "Accept-Ranges Content-Type x-amz-meta-colour Vary"),
        (get().header("range", "bytes=0-1"), "Content-Range"),
        (get().header("if-none-match", "*"), "ETag"),
        (request("GET /bucket/none"), "Content-Type Content-Length"),
        (preflight, "Access-Control-Allow-Origin"),
    ] {
        let names = spellings(&client, call).await;
        for name in expected.split(' ') {
            assert!(names.iter().any(|one| one == name), "{name}: {names:?}");
        }
        for name in names {
            assert_eq!(
                name == name.to_lowercase(),
                name.starts_with("x-"),
                "{name}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_completed_upload_has_the_url_that_its_client_would_use() {
    for (proxy, scheme) in [("127.0.0.1", "https"), ("127.0.0.2", "http")] {
        let proxies = vec![proxy.parse().unwrap()];
        let rules = enfilade_gateway::ingress::Rules {
            is_open: true,
            trusted_proxies: proxies,
            ..Default::default()
        };
        let cluster = Cluster::with(|settings| settings.s3.ingress.set_rules(rules)).await;
        let client = cluster.bucket("bucket").await;
        let path = "/bucket/day 1/#2?";
        let created = client.send(call("POST", path).query("uploads", "")).await;
        let id = created.element("UploadId").unwrap();
        let part = call("PUT", path).query("uploadId", &id).body("x");
        let part = client.send(part.query("partNumber", "1")).await;
        let xml = format!(
            "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>\
             </CompleteMultipartUpload>",
            part.header("etag")
        );
        let complete = call("POST", path).query("uploadId", &id).body(xml);
        let complete = complete.header("x-forwarded-proto", "https");
        let location = client.send(complete).await.element("Location");
        let expected = format!("{scheme}://{}/bucket/day%201/%232%3F", client.address);
        assert_eq!(location, Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_parameters_may_be_signed_sorted_or_as_sent() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for (line, status) in [
        ("GET /bucket?a=2&a=3&a=1", 200),
        ("GET /bucket?a=1&a=2&a=3", 200),
        ("GET /bucket?a=3&a=2&a=1", 403),
        ("GET /bucket?a=2&a=3", 403),
    ] {
        let mut signed = client.signed(&request(line));
        *signed.uri_mut() = "/bucket?a=2&a=3&a=1".parse().unwrap();
        client.exchange(signed).await.expect(status);
    }
    let presigned = client.presigned(&request("GET /bucket?a=2&a=1"), 60);
    client.exchange(presigned).await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn empty_options_and_harmless_parameters_change_no_read() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "data").await.expect(200);
    let created = client.send(request("POST /bucket/key?uploads")).await;
    let id = created.element("UploadId").unwrap();
    let buckets = request("GET /?continuation-token&prefix&bucket-region&max-buckets&delimiter");
    assert_eq!(client.send(buckets).await.elements("Name"), ["bucket"]);
    for listing in [
        request("GET /bucket?marker&prefix&delimiter&encoding-type&max-keys"),
        request("GET /bucket?list-type=2&continuation-token&start-after&fetch-owner"),
        request("GET /bucket?list-type=2&metadata=true&x-id=ListObjectsV2"),
        request("GET /bucket?versions&key-marker&version-id-marker&marker"),
        request("GET /bucket?uploads&key-marker&upload-id-marker&max-uploads"),
        request("GET /bucket/key?part-number-marker&max-parts").query("uploadId", &id),
    ] {
        assert_eq!(client.send(listing).await.elements("Key"), ["key"]);
    }
    for line in [
        "GET /bucket/key?1700000000&_&v2&a3f9c2&noCache&utm_source&part=2&x-id=17",
        "GET /bucket/key?x-id=GetObject&response-content-type&x-trace",
    ] {
        assert_eq!(client.send(request(line)).await.text(), "data", "{line}");
    }
    let link = client.presigned(&request("GET /bucket/key?thumbnail"), 60);
    assert_eq!(client.exchange(link).await.text(), "data");
}

#[tokio::test(start_paused = true)]
async fn an_unknown_operation_is_not_served_as_another() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    client.put("/bucket/key", "kept").await.expect(200);
    for line in [
        "GET /?newThing",
        "GET /?events=b&events=a",
        "GET /?x-id=ListDirectoryBuckets",
        "GET /bucket?newThing",
        "GET /bucket?versioning&new-thing",
        "GET /bucket?list-type=3",
        "GET /bucket?events=b&events=a",
        "GET /bucket?replication-metrics=2",
        "GET /bucket/key?newThingV2",
        "GET /bucket/key?lambdaArn=a",
        "GET /bucket/key?part&partNumber=1&uploadId=1",
        "HEAD /bucket/key?newThing",
        "PUT /bucket/key?newThing",
        "PUT /bucket/key?x-id=CopyObject",
        "DELETE /bucket/key?x-id=DeleteObjectThing",
        "DELETE /bucket?newThing",
    ] {
        assert_eq!(client.send(request(line)).await.status, 501, "{line}");
    }
    let form = request("POST /bucket?newThing").header("content-type", "multipart/form-data");
    client.anonymous(form).await.expect(501);
    assert_eq!(client.get("/bucket/key").await.text(), "kept");
}

#[tokio::test(start_paused = true)]
async fn extension_headers_are_refused_unless_they_ask_for_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    for (line, name) in [
        ("PUT /bucket/key", "x-amz-meta-snowball-auto-extract"),
        ("PUT /bucket/key", "x-minio-source-mtime"),
        ("GET /bucket", "x-minio-extract"),
        ("DELETE /bucket/key", "x-minio-force-delete"),
    ] {
        let refused = client.send(request(line).header(name, "true")).await;
        assert!(refused.expect(501).text().contains(name));
        let served = client.send(request(line).header(name, "false")).await;
        assert!(served.status.is_success(), "{name}");
    }
    let forced = request("DELETE /bucket").header("x-minio-force-delete", "true");
    client.send(forced).await.expect(204);
}

#[tokio::test(start_paused = true)]
async fn extension_elements_are_refused_unless_they_ask_for_nothing() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let enable = |extra: &str| {
        let root = "VersioningConfiguration";
        let xml = format!("<{root}><Status>Enabled</Status>{extra}</{root}>");
        request("PUT /bucket?versioning").body(xml)
    };
    let delete = "<Delete><Object><Key>key</Key></Object><DryRun>true</DryRun></Delete>";
    let create = "<CreateBucketConfiguration><Class>A</Class></CreateBucketConfiguration>";
    for refused in [
        enable("<ExcludedPrefixes><Prefix>tmp/</Prefix></ExcludedPrefixes>"),
        enable("<ExcludeFolders>true</ExcludeFolders>"),
        enable("<MFADelete>Enabled</MFADelete>"),
        request("POST /bucket?delete").body(delete),
        request("PUT /other").body(create),
    ] {
        client.send(refused).await.refused(501, "NotImplemented");
    }
    let state = client.send(request("GET /bucket?versioning")).await;
    assert_eq!(state.element("Status"), None);
    let plain = enable("<ExcludedPrefixes/><ExcludeFolders>false</ExcludeFolders>");
    client.send(plain).await.expect(200);
}

#[tokio::test(start_paused = true)]
async fn the_operator_can_have_an_unknown_header_ignored() {
    let cluster = Cluster::start().await;
    let client = cluster.bucket("bucket").await;
    let put = || request("PUT /bucket/key");
    for name in ["x-amz-hint", "x-minio-hint"] {
        client.send(put().header(name, "1")).await.expect(501);
        cluster.gateway.ignore_headers(&[name.parse().unwrap()]);
        client.send(put().header(name, "1")).await.expect(200);
        client.send(put().query(name, "1")).await.expect(200);
    }
}
