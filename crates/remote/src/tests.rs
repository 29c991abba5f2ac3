//! The clients against servers and folders that fail. The conformance suite, which covers working
//! ones, is `tests/e2e/tier_conformance.rs`.

mod company;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::TryStreamExt as _;
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use crate::RemoteError;
use crate::RemoteError::{Changed, Denied, NotFound, Rejected, Unavailable};
use crate::credentials::ambient_s3;
use crate::mock::{MockServer, error, header, response};
use crate::s3::{Cursor, S3Client};
use crate::transport::{Transport, collect};
use crate::webhook::Webhook;
use crate::{Credentials, Endpoint, Location, MARKER, Marker, Meter, Options, TierStore};

fn keys() -> Credentials {
    Credentials::Keys {
        access_key: "access".to_owned(),
        secret_key: "hunter2".to_owned(),
    }
}

fn at(server: &str) -> Endpoint {
    let mut endpoint = Endpoint::from("s3://bucket/p".parse::<Location>().unwrap());
    endpoint.endpoint = Some(server.to_owned());
    endpoint
}

fn clients(server: &str) -> (TierStore, S3Client) {
    let tier = TierStore::open(&at(server), &keys()).unwrap();
    (tier, S3Client::open(&at(server), &keys()).unwrap())
}

async fn folder(path: &std::path::Path) -> TierStore {
    let endpoint = Location::Folder(path.to_owned()).into();
    let tier = TierStore::open(&endpoint, &Credentials::None).unwrap();
    let (identity, owner) = (7, "owner".to_owned());
    let marker = Marker {
        tier: identity,
        owner,
    };
    tier.set_marker(&marker).await.unwrap();
    tier.expecting(identity)
}

#[tokio::test]
async fn an_unmounted_folder_is_down_and_stays_untouched() {
    let parent = tempfile::tempdir().unwrap();
    let (root, away) = (parent.path().join("a b%41#1"), parent.path().join("away"));
    let tier = folder(&root).await;
    tier.put("objects/a", vec!["a".into()]).await.unwrap();
    std::fs::rename(&root, &away).unwrap();
    for mount_point in [false, true] {
        if mount_point {
            std::fs::create_dir(&root).unwrap();
        }
        let listed = tier.list("objects", None).try_collect::<Vec<_>>();
        for result in [
            tier.put("objects/b", vec!["b".into()]).await,
            tier.get_bytes("objects/a", 1).await.map(drop),
            tier.head("objects/a").await.map(drop),
            tier.delete("objects/a").await,
            listed.await.map(drop),
        ] {
            assert!(matches!(&result, Err(Unavailable(text)) if text.contains("mounted")));
        }
        let files = std::fs::read_dir(&root).map(Iterator::count).ok();
        assert_eq!(files, mount_point.then_some(0));
    }
    std::fs::rename(&away, &root).unwrap();
    assert_eq!(tier.get_bytes("objects/a", 1).await.unwrap(), "a");
    std::fs::remove_file(root.join(crate::MARKER)).unwrap();
    let read = tier.get("objects/a", None).await.map(drop);
    assert!(matches!(read, Err(Unavailable(_))), "{read:?}");
}

#[tokio::test]
async fn a_folder_hides_and_deletes_the_remains_of_an_interrupted_write() {
    let root = tempfile::tempdir().unwrap();
    let tier = folder(root.path()).await;
    std::fs::write(root.path().join("chunk#1"), "partial").unwrap();
    let listed: Vec<_> = tier.list("", None).try_collect().await.unwrap();
    assert_eq!((listed.len(), listed[0].name.as_str()), (1, MARKER));
    tier.delete("chunk").await.unwrap();
    assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn a_name_cannot_leave_its_folder() {
    let parent = tempfile::tempdir().unwrap();
    let (tier, outside) = (
        folder(&parent.path().join("tier")).await,
        parent.path().join("x"),
    );
    std::fs::write(&outside, "kept").unwrap();
    for name in ["../x", "a/../../x", outside.to_str().unwrap(), ""] {
        assert!(matches!(tier.delete(name).await, Err(Rejected(_))));
        assert!(matches!(tier.put(name, Vec::new()).await, Err(Rejected(_))));
    }
    assert_eq!(std::fs::read(outside).unwrap(), b"kept");
}

#[tokio::test]
async fn throttling_is_retried_a_bounded_number_of_times() {
    let requests = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&requests);
    let server = MockServer::start(move |_| match seen.fetch_add(1, Ordering::Relaxed) {
        1 | 3 => response(200, &[("etag", "\"e\"")], ""),
        _ => error(503, "SlowDown"),
    })
    .await;
    let (tier, bucket) = clients(&server.url);
    let (mut headers, body) = (HeaderMap::new(), || vec![Bytes::from("x")]);
    headers.insert("x-amz-meta-a", "é".as_bytes().try_into().unwrap());
    tier.put("a", body()).await.unwrap();
    bucket.put("a", headers.clone(), body()).await.unwrap();
    let results = [
        tier.put("a", body()).await,
        bucket
            .put("a", headers, body())
            .await
            .map(drop)
            .map_err(RemoteError::from),
    ];
    for result in results {
        assert!(matches!(&result, Err(Unavailable(text)) if text.contains("SlowDown")));
    }
    assert!(requests.load(Ordering::Relaxed) <= 12);
}

#[tokio::test]
async fn an_error_repeats_only_the_code_and_message_of_a_response() {
    let body = "<Error><Code>SignatureDoesNotMatch</Code><Message>no\u{1b}[2J</Message>\
                <CanonicalRequest>x-amz-security-token:hunter2</CanonicalRequest></Error>";
    let server = MockServer::start(move |_| response(403, &[], body)).await;
    let (tier, bucket) = clients(&server.url);
    let listed = tier.list("", None).try_collect::<Vec<_>>().await.map(drop);
    for result in [
        listed,
        tier.probe(1).await,
        bucket.probe().await.map_err(RemoteError::from),
    ] {
        let Err(Denied(text)) = result else {
            panic!("{result:?}");
        };
        assert!(text.contains("SignatureDoesNotMatch") && text.contains("s3://bucket/p"));
        assert!(
            !text.contains("hunter2") && !text.contains('\u{1b}'),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_bucket_in_another_region_is_reported_with_the_flag() {
    let moved = |_| response(301, &[("x-amz-bucket-region", "eu-north-1")], "");
    let server = MockServer::start(moved).await;
    let (tier, bucket) = clients(&server.url);
    for result in [
        tier.probe(1).await,
        bucket.probe().await.map_err(RemoteError::from),
    ] {
        assert!(matches!(&result, Err(Rejected(text)) if text.contains("--region eu-north-1")));
    }
}

#[tokio::test]
async fn a_server_that_has_nothing_is_down_for_a_marked_tier() {
    let server = MockServer::start(|_| error(404, "NoSuchBucket")).await;
    let (tier, _) = clients(&server.url);
    assert!(matches!(tier.head("a").await, Err(NotFound(_))));
    let tier = tier.expecting(1);
    assert!(matches!(tier.head("a").await, Err(Unavailable(_))));
    assert!(matches!(tier.delete("a").await, Err(Unavailable(_))));
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (tier, bucket) = clients(&format!("http://{}", listener.local_addr().unwrap()));
    assert!(matches!(tier.head("a").await, Err(Unavailable(_))));
    assert!(bucket.probe().await.unwrap_err().is_unavailable());
}

#[tokio::test]
async fn a_request_that_times_out_is_sent_again() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_, bucket) = clients(&format!("http://{}", listener.local_addr().unwrap()));
    let receive = async || {
        let (mut socket, _) = listener.accept().await.unwrap();
        assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
        socket
    };
    let serve = async {
        let _ignored = receive().await;
        tokio::time::pause();
        tokio::time::advance(crate::transport::TIMEOUT).await;
        tokio::time::resume();
        let mut second = receive().await;
        let head = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        second.write_all(head).await.unwrap();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        result = bucket.head("a", None) => drop(result.unwrap()),
        () = serve => {}
    }
}

#[tokio::test]
async fn a_body_that_stalls_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (_, bucket) = clients(&format!("http://{}", listener.local_addr().unwrap()));
    let serve = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
        let head = b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\npart";
        socket.write_all(head).await.unwrap();
        socket
    };
    let (_socket, got) = tokio::join!(serve, bucket.get("a", None, None, None));
    tokio::time::pause();
    let result = collect(got.unwrap().1, 9).await;
    assert!(matches!(&result, Err(Unavailable(text)) if text.contains("stalled")));
}

#[tokio::test]
async fn a_store_that_ignores_ranges_and_conditions_gives_no_wrong_bytes() {
    let server = MockServer::start(|_| response(200, &[("etag", "\"new\"")], "0123456789")).await;
    let (tier, bucket) = clients(&server.url);
    let read = async |range, etag| collect(bucket.get("a", None, range, etag).await?.1, 99).await;
    assert_eq!(read(Some(0..10), Some("new")).await.unwrap(), "0123456789");
    assert!(matches!(read(None, Some("old")).await, Err(Changed(_))));
    for range in [2..12, 0..4, 0..11] {
        assert!(read(Some(range), None).await.is_err());
    }
    assert!(tier.get("a", Some(2..4)).await.is_err());
    assert!(tier.probe(1).await.is_err());
}

#[tokio::test]
async fn a_web_page_or_a_cut_listing_is_not_an_empty_bucket() {
    for body in [
        "<html><body>Welcome</body></html>",
        "<ListBucketResult><IsTruncated>false</IsTruncated>",
        "<ListBucketResult/>",
    ] {
        let server = MockServer::start(move |_| response(200, &[], body)).await;
        assert!(clients(&server.url).1.list(None).await.is_err(), "{body}");
    }
}

#[tokio::test]
async fn versions_and_markers_are_merged_and_keys_are_decoded() {
    let entry = |kind, id, second, latest| {
        format!(
            "<{kind}><Key>p/a+%2B//&amp;</Key><VersionId>{id}</VersionId><Size>1</Size>\
             <IsLatest>{latest}</IsLatest><LastModified>2020-01-01T00:00:0{second}Z</LastModified>\
             </{kind}>"
        )
    };
    let body = format!(
        "<ListVersionsResult><EncodingType>url</EncodingType><IsTruncated>true</IsTruncated>\
         <NextKeyMarker>p/a</NextKeyMarker><NextVersionIdMarker>1</NextVersionIdMarker>\
         {}{}{}{}</ListVersionsResult>",
        entry("Version", 3, 3, false),
        entry("Version", 1, 1, false),
        entry("DeleteMarker", 4, 3, true),
        entry("DeleteMarker", 2, 2, false),
    );
    let server = MockServer::start(move |_| response(200, &[], body.clone())).await;
    let (_, bucket) = clients(&server.url);
    let page = bucket.list_versions(None).await.unwrap();
    let ids: Vec<_> = page
        .entries
        .iter()
        .flat_map(|one| one.version.as_deref())
        .collect();
    assert_eq!(
        (ids, &*page.entries[0].key),
        (vec!["4", "3", "2", "1"], "a +//&")
    );
    let markers = Cursor::Markers {
        key: "p/a".to_owned(),
        version: Some("1".to_owned()),
    };
    assert_eq!(page.next, Some(markers));
    let repeated = bucket.list_versions(page.next.as_ref()).await;
    assert!(repeated.is_err(), "the listing does not advance");
}

#[tokio::test]
async fn an_error_in_a_successful_completion_is_an_error() {
    let server = MockServer::start(|_| error(200, "InternalError")).await;
    let (_, bucket) = clients(&server.url);
    let result = bucket
        .complete_upload("a", "id", &[], HeaderMap::new())
        .await;
    assert!(
        matches!(result.unwrap_err().error, Unavailable(text) if text.contains("InternalError"))
    );
}

#[tokio::test]
async fn a_webhook_gets_its_token_and_is_not_redirected() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    let server = MockServer::start(move |request| {
        let token = header(&request, "authorization");
        log.lock().push(format!("{} {token}", request.uri()));
        let status = if request.body() == "{}" { 204 } else { 307 };
        response(status, &[("location", "/elsewhere")], "")
    })
    .await;
    let endpoint = Location::Webhook(format!("{}/hook?a=b", server.url)).into();
    let webhook = Webhook::open(&endpoint, &Credentials::Secret("t".to_owned())).unwrap();
    webhook.post("{}".into()).await.unwrap();
    assert!(matches!(
        webhook.post("[]".into()).await.unwrap_err().error,
        Rejected(_)
    ));
    assert_eq!(*seen.lock(), ["/hook?a=b Bearer t"; 2]);
    assert!(Webhook::open(&endpoint, &Credentials::Secret("a\nb".to_owned())).is_err());
}

/// Every case names the mock as the metadata service, so none can reach a real one.
#[tokio::test]
async fn ambient_credentials_come_from_variables_or_the_metadata_service() {
    let server = MockServer::start(|request| match request.uri().path() {
        "/latest/api/token" => response(200, &[], "session"),
        "/latest/meta-data/iam/security-credentials/" => response(200, &[], "role"),
        _ => {
            let keys = r#"{"AccessKeyId": "instance", "SecretAccessKey": "s", "Token": "t",
                           "Expiration": "2999-01-01T00:00:00Z"}"#;
            response(200, &[], keys)
        }
    })
    .await;
    let transport =
        Transport::new(&at(&server.url), &Options::default(), Meter::default()).unwrap();
    let key_with = async |variables: &[(&str, &str)]| {
        let variable = |name: &str| match name {
            "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(server.url.clone()),
            _ => variables
                .iter()
                .find(|one| one.0 == name)
                .map(|one| one.1.to_owned()),
        };
        let provider = ambient_s3(variable, "us-east-1", &transport).ok()?;
        Some(provider.get_credential().await.unwrap().key_id.clone())
    };
    let set = [("AWS_ACCESS_KEY_ID", "set"), ("AWS_SECRET_ACCESS_KEY", "s")];
    assert_eq!(key_with(&set).await.unwrap(), "set");
    assert_eq!(key_with(&[]).await.unwrap(), "instance");
    assert_eq!(
        key_with(&[("AWS_EC2_METADATA_DISABLED", "true")]).await,
        None
    );
}

#[test]
fn unusable_credentials_are_refused_without_being_shown() {
    let secret = || Credentials::Secret(r#"{"private_key": 7, "hunter2": 1}"#.to_owned());
    for (url, credentials) in [
        ("s3://bucket", secret()),
        ("gs://bucket", secret()),
        ("gs://bucket", keys()),
        ("az://container", keys()),
        ("az://container", Credentials::None),
        ("/mnt/cold", keys()),
    ] {
        let endpoint = url.parse::<Location>().unwrap().into();
        let error = TierStore::open(&endpoint, &credentials).unwrap_err();
        assert!(!format!("{error:?} {credentials:?}").contains("hunter2"));
    }
}
