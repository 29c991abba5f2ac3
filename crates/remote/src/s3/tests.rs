//! Paging through stores whose markers are not keys.

use super::*;
use crate::mock::{MockServer, response};

/// A client with the prefix `p`, of a store that serves each page to the query that ends so.
async fn store(pages: Vec<(&'static str, String)>) -> (MockServer, S3Client) {
    let server = MockServer::start(move |request| {
        let query = request.uri().query().unwrap();
        match pages.iter().find(|(end, _)| query.ends_with(end)) {
            Some((_, page)) => response(200, &[], page.clone()),
            None => response(400, &[], query.to_owned()),
        }
    })
    .await;
    let mut endpoint = Endpoint::from("s3://bucket/p".parse::<Location>().unwrap());
    endpoint.endpoint = Some(server.url.clone());
    let client = S3Client::open(&endpoint, &Credentials::None).unwrap();
    (server, client)
}

/// A truncated page of keys and version ids.
fn versions(entries: &[(&str, &str)], next_key: &str, next_version: &str) -> String {
    let entry = |(key, id): &(&str, &str)| {
        format!(
            "<Version><Key>{key}</Key><VersionId>{id}</VersionId><Size>1</Size>\
             <LastModified>2020-01-01T00:00:00Z</LastModified></Version>"
        )
    };
    let entries: String = entries.iter().map(entry).collect();
    format!(
        "<ListVersionsResult><EncodingType>url</EncodingType><IsTruncated>true</IsTruncated>\
         <NextKeyMarker>{next_key}</NextKeyMarker>\
         <NextVersionIdMarker>{next_version}</NextVersionIdMarker>{entries}</ListVersionsResult>"
    )
}

#[tokio::test]
async fn the_versions_of_a_key_end_at_another_key_whatever_the_markers_are() {
    let (_server, client) = store(vec![
        ("versions=", versions(&[("p/k", "3")], "p/k%5Bv2%5D", "3")),
        (
            "key-marker=p%2Fk%5Bv2%5D&version-id-marker=3",
            versions(&[], "a", ""),
        ),
        ("key-marker=a", versions(&[("p/k", "2")], "z", "x+y")),
        (
            "key-marker=z&version-id-marker=x%2By",
            versions(&[("p/k", "1"), ("p/k2", "9")], "p/k", "9"),
        ),
    ])
    .await;
    let entries = client.versions_of("k").await.unwrap();
    let ids = Vec::from_iter(entries.into_iter().flat_map(|entry| entry.version));
    assert_eq!(ids, ["3", "2", "1"]);
}

#[tokio::test]
async fn parts_continue_at_the_marker_of_the_store() {
    let page = |number: u32, end: &str| {
        format!(
            "<ListPartsResult><Key>p/&#x0;</Key>{end}\
             <Part><PartNumber>{number}</PartNumber><ETag>e</ETag></Part></ListPartsResult>"
        )
    };
    let more = "<IsTruncated>true</IsTruncated>";
    let marked = format!("{more}<NextPartNumberMarker>next</NextPartNumberMarker>");
    let (_server, client) = store(vec![
        ("uploadId=id", page(1, &marked)),
        ("part-number-marker=next", page(2, more)),
        ("part-number-marker=2", page(3, "")),
    ])
    .await;
    let parts = client.parts("\0", "id").await.unwrap();
    assert_eq!(Vec::from_iter(parts.into_keys()), [1, 2, 3]);
}
