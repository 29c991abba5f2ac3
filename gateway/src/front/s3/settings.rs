//! Settings of the S3 API, with their defaults.

use std::time::Duration;

use crate::front::ingress::Ingress;
use crate::front::s3::body::BodyTimes;
use crate::store::root_user::RootUser;

/// Settings of the S3 API.
#[derive(Debug, Clone)]
pub struct S3Settings {
    pub root: RootUser,
    /// The region reported to clients. Signatures may use any region.
    pub region: String,
    /// The certificates, and the rules for plaintext, proxies and host names.
    pub ingress: Ingress,
    /// Timeouts for request and response bodies.
    pub body: BodyTimes,
    /// The timeout for receiving request headers.
    pub head_time: Duration,
    /// The most concurrent connections; more wait to be accepted. A low `RLIMIT_NOFILE` lowers it.
    pub connections_max: usize,
    /// How long in-flight requests may continue during shutdown.
    pub drain_time: Duration,
    /// The most concurrent deletes of one `DeleteObjects` request.
    pub deletes_in_flight: usize,
}

impl S3Settings {
    /// Default settings with these root credentials.
    pub fn new(root: RootUser) -> Self {
        Self {
            root,
            region: "us-east-1".to_owned(),
            ingress: Ingress::default(),
            body: BodyTimes {
                idle: Duration::from_secs(60),
                whole: Duration::from_secs(12 * 3600),
                // Long enough for a slow link to drain the last MiB from the socket buffers.
                untaken: Duration::from_secs(180),
            },
            head_time: Duration::from_secs(30),
            // Each may hold 256 KiB of HTTP buffers: 512 MiB in all.
            connections_max: 2048,
            drain_time: Duration::from_secs(5),
            deletes_in_flight: 32,
        }
    }
}
