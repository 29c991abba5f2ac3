//! Encryption modes as request headers, and requests that use them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};

use crate::support::client::{Answer, Call, Client, Payload, call};
use crate::support::cluster::Cluster;

pub(crate) const FRAME: usize = 64 << 10;
pub(crate) const PART: usize = 5 << 20;
pub(crate) const SSE: &str = "x-amz-server-side-encryption";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Plain,
    S3,
    Kms,
    /// A key of 32 such bytes.
    Customer(u8),
}

pub(crate) const MODES: [Mode; 4] = [Mode::Plain, Mode::S3, Mode::Kms, Mode::Customer(b'k')];

impl Mode {
    /// Adds the headers that create an object in this mode.
    pub(crate) fn create(self, call: Call) -> Call {
        match self {
            Self::S3 => call.header(SSE, "AES256"),
            Self::Kms => call.header(SSE, "aws:kms"),
            Self::Plain | Self::Customer(_) => self.access(call),
        }
    }

    /// Adds the headers that read such an object or add a part to it.
    pub(crate) fn access(self, call: Call) -> Call {
        self.key(call, "x-amz")
    }

    /// Adds the headers that copy from such an object at `path`.
    pub(crate) fn source(self, call: Call, path: &str) -> Call {
        self.key(call.header("x-amz-copy-source", path), "x-amz-copy-source")
    }

    fn key(self, call: Call, prefix: &str) -> Call {
        let Self::Customer(byte) = self else {
            return call;
        };
        let name = |suffix| format!("{prefix}-server-side-encryption-customer-{suffix}");
        call.header(&name("algorithm"), "AES256")
            .header(&name("key"), &STANDARD.encode([byte; 32]))
            .header(&name("key-md5"), &STANDARD.encode(Md5::digest([byte; 32])))
    }

    /// Asserts that a successful response reports this mode.
    #[track_caller]
    pub(crate) fn reported(self, answer: Answer) -> Answer {
        assert!(answer.status.is_success(), "{self:?}: {}", answer.text());
        let names = ["", "-aws-kms-key-id", "-customer-algorithm"];
        let expected = match self {
            Self::Plain => ["", "", ""],
            Self::S3 => ["AES256", "", ""],
            Self::Kms => ["aws:kms", "default", ""],
            Self::Customer(_) => ["", "", "AES256"],
        };
        let found = names.map(|name| answer.header(&format!("{SSE}{name}")));
        assert_eq!(found, expected, "{self:?}");
        answer
    }

    pub(crate) async fn put(self, client: &Client, path: &str, body: &Bytes) -> Answer {
        let put = call("PUT", path).payload(Payload::Unsigned);
        self.reported(client.send(self.create(put.body(body.clone()))).await)
    }

    pub(crate) async fn get(self, client: &Client, path: &str) -> Answer {
        self.reported(client.send(self.access(call("GET", path))).await)
    }
}

/// An open multipart upload.
pub(crate) struct Upload {
    client: Client,
    mode: Mode,
    path: String,
    pub(crate) id: String,
    /// The `Part` elements so far.
    parts: String,
}

impl Upload {
    pub(crate) async fn create(client: &Client, mode: Mode, create: Call) -> Self {
        let path = create.path.clone();
        let created = client.send(mode.create(create.query("uploads", ""))).await;
        Self {
            client: client.clone(),
            mode,
            path,
            id: mode.reported(created).element("UploadId").unwrap(),
            parts: String::new(),
        }
    }

    /// A request for a part, without a key.
    pub(crate) fn part(&self, number: u16) -> Call {
        let call = call("PUT", &self.path).query("partNumber", &number.to_string());
        call.query("uploadId", &self.id).payload(Payload::Unsigned)
    }

    /// Adds a part with the body or copy source that `fill` gives the request.
    pub(crate) async fn add(&mut self, number: u16, fill: impl FnOnce(Call) -> Call) {
        let request = self.mode.access(fill(self.part(number)));
        let answer = self.mode.reported(self.client.send(request).await);
        let header = answer.header("etag").to_owned();
        let etag = answer.element("ETag").unwrap_or(header);
        self.parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    }

    /// The completion, without a key.
    pub(crate) fn completion(&self) -> Call {
        let parts = &self.parts;
        let xml = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let call = call("POST", &self.path).query("uploadId", &self.id);
        call.body(xml)
    }

    pub(crate) async fn complete(self) -> Answer {
        let request = self.mode.access(self.completion());
        self.mode.reported(self.client.send(request).await)
    }
}

pub(crate) fn noise(len: usize, seed: u64) -> Bytes {
    enfilade_placement::seed::noise(len, seed).into()
}

/// The bytes that the gateway has written as blobs, inline or on drives.
pub(crate) fn written_bytes(cluster: &Cluster) -> u64 {
    let families = cluster.registry.gather();
    let name = "enfilade_gateway_written_bytes_total";
    let family = families.iter().find(|family| family.name() == name);
    family.unwrap().get_metric()[0].get_counter().get_value() as u64
}
