//! An import verifies every object, and names all that it cannot keep.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use enfilade_digest::crc::{CrcAlgorithm, checksum};
use enfilade_gateway::jobs::{self, JobReport, JobState};
use enfilade_gateway::remotes::{self, DOCUMENT};
use enfilade_meta::api::root::{EtagKind, RootCommand};
use enfilade_remote::mock::{MockServer, error, header, response};
use http::{Method, Request, Response};
use md5::{Digest as _, Md5};

use super::{SOURCE, Sites};
use crate::encryption::fixture::{Mode, PART, Upload, noise};
use crate::support::client::call;

const PARTS: [usize; 3] = [5000, 300_000, 7];
const LEN: usize = 305_007;
const KMS: (&str, &str) = ("x-amz-server-side-encryption", "aws:kms");
const EVENT_HOLD: &str = "x-amz-object-lock-event-hold";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// Every download has the same flipped bit.
    Stored,
    /// Only the first one has.
    InTransit,
}

/// A bucket with object lock, and the one object `key`.
#[derive(Debug, Clone)]
struct Source {
    etag: String,
    headers: Vec<(&'static str, String)>,
    /// The lengths that it tells; empty if it ignores the number of a part.
    parts: Vec<usize>,
    is_annotated: bool,
    fault: Fault,
    downloads: Arc<AtomicUsize>,
}

impl Source {
    /// An object that was uploaded in these parts.
    fn of(parts: &[usize]) -> Self {
        let mut rest = noise(LEN, 1);
        let md5s = Vec::from_iter(
            parts
                .iter()
                .flat_map(|len| Md5::digest(rest.split_to(*len))),
        );
        Self {
            etag: format!("{}-{}", hex::encode(Md5::digest(md5s)), parts.len()),
            headers: Vec::new(),
            parts: parts.to_vec(),
            is_annotated: false,
            fault: Fault::None,
            downloads: Arc::default(),
        }
    }

    fn with(mut self, (name, value): (&'static str, &str)) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }

    /// Gives it an ETag that does not derive from its bytes.
    fn opaque(mut self, suffix: &str) -> Self {
        self.etag = format!("{}{suffix}", "ab".repeat(16));
        self
    }

    fn respond(&self, request: &Request<Bytes>) -> Response<Bytes> {
        let query = request.uri().query().unwrap_or("");
        let has = |name: &str| {
            query
                .split('&')
                .any(|it| it.split('=').next() == Some(name))
        };
        let document = if has("versions") {
            format!(
                "<ListVersionsResult><IsTruncated>false</IsTruncated><Version><Key>key</Key>\
                 <VersionId>v1</VersionId><IsLatest>true</IsLatest><Size>{LEN}</Size><ETag>{}\
                 </ETag><LastModified>2026-12-01T00:00:00.000Z</LastModified></Version>\
                 </ListVersionsResult>",
                self.etag
            )
        } else if has("versioning") {
            super::VERSIONING.to_owned()
        } else if has("object-lock") {
            super::LOCK.to_owned()
        } else if has("tagging") {
            "<Tagging><TagSet/></Tagging>".to_owned()
        } else if has("annotation") {
            let entry = "<AnnotationEntry><AnnotationName>a</AnnotationName></AnnotationEntry>";
            let entries = entry.repeat(self.is_annotated.into());
            format!("<Result><Annotations>{entries}</Annotations></Result>")
        } else if has("retention") || has("legal-hold") || request.uri().path() != "/old/key" {
            return error(404, "NoSuchConfiguration");
        } else {
            return self.object(request, query);
        };
        response(200, &[], document)
    }

    fn object(&self, request: &Request<Bytes>, query: &str) -> Response<Bytes> {
        let mut headers = Vec::from_iter(self.headers.iter().map(|(name, it)| (*name, &**it)));
        headers.push(("etag", &self.etag));
        if request.method() == Method::HEAD {
            let number = query
                .split('&')
                .find_map(|it| it.strip_prefix("partNumber="));
            let part = number.and_then(|it| self.parts.get(it.parse::<usize>().unwrap() - 1));
            if part == Some(&0) {
                return error(416, "InvalidPartNumber");
            }
            let len = part.unwrap_or(&LEN).to_string();
            let count = self.parts.len().to_string();
            headers.push(("content-length", &len));
            headers.extend(part.map(|_| ("x-amz-mp-parts-count", &*count)));
            return response(200, &headers, "");
        }
        assert_eq!(header(request, "range"), format!("bytes=0-{}", LEN - 1));
        let is_first = self.downloads.fetch_add(1, Ordering::Relaxed) == 0;
        let mut body = noise(LEN, 1).to_vec();
        if self.fault == Fault::Stored || (self.fault == Fault::InTransit && is_first) {
            body[6000] ^= 1;
        }
        response(200, &headers, body)
    }
}

impl Sites {
    /// Makes a scripted source take the place of the second cluster.
    async fn scripted(source: &Source, reads_twice: bool) -> (Self, MockServer) {
        let (sites, source) = (Self::start("s3://old", false).await, source.clone());
        let server = MockServer::start(move |request| source.respond(&request)).await;
        let mut remote = remotes::by_id(&sites.here.gateway.view().documents(), SOURCE).unwrap();
        remote.endpoint.endpoint = Some(server.url.clone());
        remote.options.read_back = reads_twice;
        let json = String::from_utf8(remote.encode()).unwrap();
        sites.here.put_document(DOCUMENT, "OLD", json).await;
        (sites, server)
    }

    /// Lists the source, and returns the report of the copy.
    async fn copy(&self) -> JobReport {
        let listing = self.list(false).await;
        assert_eq!(listing.state, JobState::Done, "{listing:?}");
        let (root, documents) = (
            self.here.gateway.view().root(),
            self.here.gateway.view().documents(),
        );
        let all = jobs::reports(&*self.here.metadata, &root, &documents).await;
        let copy = all.unwrap().into_iter().find(|job| job.kind == "recall");
        self.ended(jobs::id_of(&documents, &copy.unwrap().id).unwrap())
            .await
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_verified_by_any_checksum_of_the_source_or_else_by_a_second_read() {
    let crc = checksum(CrcAlgorithm::Crc32IsoHdlc, &noise(LEN, 1)).to_be_bytes();
    let crc = STANDARD.encode(&crc[4..]);
    let opaque = |suffix| Source::of(&PARTS).opaque(suffix);
    let without_parts = |source| Source {
        parts: Vec::new(),
        ..source
    };
    for (source, reads_twice, downloads) in [
        (Source::of(&PARTS), false, 1),
        (Source::of(&[LEN]), false, 1),
        (
            opaque("-3").with(KMS).with(("x-amz-checksum-crc32", &crc)),
            false,
            1,
        ),
        (
            opaque("-3")
                .with(KMS)
                .with(("x-amz-checksum-crc32", "AAAAAA==-3")),
            false,
            2,
        ),
        (opaque("").with(KMS), false, 2),
        (without_parts(Source::of(&PARTS)), false, 2),
        (without_parts(opaque("-1")), false, 2),
        (Source::of(&[LEN]).with(("server", "MinIO")), false, 1),
        (Source::of(&[LEN, 0]), false, 1),
        (Source::of(&[LEN]).opaque("-1"), true, 2),
        (opaque("-3"), true, 2),
    ] {
        let fault = [Fault::Stored, Fault::InTransit][downloads - 1];
        for fault in [Fault::None, fault] {
            let source = Source {
                fault,
                downloads: Arc::default(),
                ..source.clone()
            };
            let (sites, _server) = Sites::scripted(&source, reads_twice).await;
            let copy = sites.copy().await;
            assert_eq!(
                copy.failed,
                u64::from(fault != Fault::None),
                "{source:?} {copy:?}"
            );
            if fault == Fault::None {
                assert!(sites.new.get("/new/key").await.body == noise(LEN, 1));
                assert_eq!(
                    source.downloads.load(Ordering::Relaxed),
                    downloads,
                    "{source:?}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn objects_with_either_kind_of_etag_are_imported_from_another_cluster() {
    let sites = Sites::start("s3://old", false).await;
    let body = noise(PART + 9, 1);
    let mut keys = Vec::new();
    for etag in [EtagKind::Md5, EtagKind::Fast] {
        let name = "old".to_owned();
        sites.there.apply(RootCommand::SetEtag { name, etag }).await;
        let put = sites.old.put(&format!("/old/{etag:?}"), body.clone()).await;
        put.expect(200);
        keys.push(format!("{etag:?}"));
        for len in [PART, body.len()] {
            let create = call("POST", &format!("/old/{etag:?}{len}"));
            let mut upload = Upload::create(&sites.old, Mode::Plain, create).await;
            for (number, part) in (1..).zip(body.chunks(len)) {
                let part = body.slice_ref(part);
                upload.add(number, |call| call.body(part)).await;
            }
            upload.complete().await;
            keys.push(format!("{etag:?}{len}"));
        }
    }
    let copy = sites.copy().await;
    assert_eq!((copy.objects, copy.failed), (6, 0), "{copy:?}");
    sites.allow_reads_except("*").await;
    for key in keys {
        assert!(sites.new.get(&format!("/new/{key}")).await.body == body);
    }
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_kept_fails_the_import_and_an_accepted_protection_becomes_a_legal_hold() {
    let plain = || Source::of(&PARTS);
    let years = ("x-amz-object-lock-event-hold-duration-years", "7");
    let annotated = Source {
        is_annotated: true,
        ..plain()
    };
    for (source, loss, hold) in [
        (
            plain().with((EVENT_HOLD, "ON")).with(years),
            "the event hold",
            "ON",
        ),
        (plain().with(years), "the event hold", "ON"),
        (
            plain().with(("x-amz-object-lock-new", "1")),
            "x-amz-object-lock-new",
            "ON",
        ),
        (
            plain().with(("x-amz-missing-meta", "2")),
            "x-amz-missing-meta",
            "",
        ),
        (annotated, "annotations", ""),
    ] {
        let (sites, _server) = Sites::scripted(&source, false).await;
        let job = sites.preview_and_list(false).await;
        assert_eq!((job.state, job.failed), (JobState::Failed, 1), "{job:?}");
        let is_named = |it: &String| it.starts_with("key: version v1 ") && it.contains(loss);
        assert!(job.notes.iter().any(is_named), "{job:?}");
        let job = sites.preview_and_list(true).await;
        assert!(
            job.state == JobState::Done && job.notes[0].contains(loss),
            "{job:?}"
        );
        let head = sites.new.head("/new/key").await.expect(200);
        assert_eq!(
            head.header("x-amz-object-lock-legal-hold")
                .replace("OFF", ""),
            hold
        );
    }
    let (sites, _server) = Sites::scripted(&plain().with((EVENT_HOLD, "OFF")), false).await;
    let job = sites.preview_and_list(false).await;
    assert_eq!((job.state, job.skipped), (JobState::Done, 0));
}
