//! Settings of the S3 API, with their defaults.

use std::time::Duration;

use crate::front::proxy::TrustedProxy;
use crate::front::s3::body::BodyTimes;

/// Settings of the S3 API.
#[derive(Clone)]
pub struct S3Settings {
    /// The access key of the root user; also the owner of all buckets.
    pub access_key: String,
    /// The secret key of the root user.
    pub secret_key: String,
    /// The region reported to clients. Signatures may use any region.
    pub region: String,
    /// Domains under which buckets are hosts (`bucket.domain`); path-style always works.
    pub domains: Vec<String>,
    /// The proxies whose forwarding headers name the client.
    pub trusted_proxies: Vec<TrustedProxy>,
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
    pub fn new(access_key: impl Into<String>, secret_key: impl Into<String>) -> Self {
        Self {
            access_key: access_key.into(),
            secret_key: secret_key.into(),
            region: "us-east-1".to_owned(),
            domains: Vec::new(),
            trusted_proxies: Vec::new(),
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

impl std::fmt::Debug for S3Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("S3Settings")
            .field("access_key", &self.access_key)
            .field("region", &self.region)
            .field("domains", &self.domains)
            .finish_non_exhaustive()
    }
}
