//! The means by which a runner extracts fields.

use enfilade_formats::{External, Sandbox};
use tokio::sync::Mutex;

/// The means by which a process extracts fields.
#[derive(Debug)]
pub struct Extractor {
    pub(crate) sandbox: Sandbox,
    pub(crate) external: Option<External>,
    /// Held while an object is read, so that a process reads one at a time (P9).
    pub(crate) turn: Mutex<()>,
}

impl Extractor {
    /// An extractor that parses in `sandbox`, and also runs the `external` program there.
    pub fn new(sandbox: Sandbox, external: Option<External>) -> Self {
        Self {
            sandbox,
            external,
            turn: Mutex::default(),
        }
    }
}
