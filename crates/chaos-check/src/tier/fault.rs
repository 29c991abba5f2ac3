//! The faults of the tier.

use http::Method;
use http::request::Parts;

/// A way in which the tier mishandles a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The connection closes, and the request has no effect.
    Down,
    /// The request takes effect late.
    Slow,
    /// The response is `503 SlowDown`.
    Throttling,
    /// The request takes effect, and the connection closes without a response.
    LostResponse,
    /// An upload is acknowledged, and stored with a flipped bit.
    CorruptUpload,
    /// An upload is acknowledged, and not stored.
    LostUpload,
    /// A download has a flipped bit. The stored object is intact.
    CorruptDownload,
    /// The connection closes in the middle of a download.
    BrokenDownload,
    /// A read gets `404 NoSuchKey`, although the object may exist.
    FalseNotFound,
}

impl Fault {
    pub const ALL: [Fault; 9] = [
        Fault::Down,
        Fault::Slow,
        Fault::Throttling,
        Fault::LostResponse,
        Fault::CorruptUpload,
        Fault::LostUpload,
        Fault::CorruptDownload,
        Fault::BrokenDownload,
        Fault::FalseNotFound,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Fault::Down => "down",
            Fault::Slow => "slow",
            Fault::Throttling => "throttling",
            Fault::LostResponse => "lost responses",
            Fault::CorruptUpload => "corrupt uploads",
            Fault::LostUpload => "lost uploads",
            Fault::CorruptDownload => "corrupt downloads",
            Fault::BrokenDownload => "broken downloads",
            Fault::FalseNotFound => "false 404s",
        }
    }

    pub(super) fn applies_to(self, head: &Parts) -> bool {
        let object = !super::bucket::key(head).is_empty();
        match self {
            Fault::Down | Fault::Slow | Fault::Throttling | Fault::LostResponse => true,
            Fault::CorruptUpload | Fault::LostUpload => object && head.method == Method::PUT,
            Fault::CorruptDownload | Fault::BrokenDownload => object && head.method == Method::GET,
            Fault::FalseNotFound => object && matches!(head.method, Method::GET | Method::HEAD),
        }
    }
}
