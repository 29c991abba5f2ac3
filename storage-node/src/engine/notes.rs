//! Small files that a node keeps on a drive beside its logs. Their failures do not fail the drive.

use std::sync::Arc;

use super::{Engine, EngineError};
use crate::drive::{DriveError, Open, read_up_to, replace};

/// The longest note: ten bytes for each of 100,000 shards.
const LEN_MAX: usize = 1 << 20;

impl Engine {
    /// The content of a note, or `None` if there is none.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(crate) async fn read_note(
        self: &Arc<Self>,
        name: &'static str,
    ) -> Result<Option<Vec<u8>>, EngineError> {
        self.blocking(move |engine| {
            let file = engine.drive().open(name, Open::Existing);
            match file.and_then(|file| read_up_to(file.as_ref(), 0, LEN_MAX)) {
                Ok(bytes) => Ok(Some(bytes)),
                Err(DriveError::NotFound(_)) => Ok(None),
                Err(error) => Err(EngineError::Failed(error.to_string())),
            }
        })
        .await
    }

    /// Replaces a note durably, or removes it. A removed note may return after a power cut.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) async fn write_note(
        self: &Arc<Self>,
        name: &'static str,
        content: Option<Vec<u8>>,
    ) -> Result<(), EngineError> {
        self.blocking(move |engine| {
            let written = match content {
                Some(content) => replace(engine.drive(), name, &content),
                None => engine.drive().remove(name),
            };
            match written {
                Ok(()) | Err(DriveError::NotFound(_)) => Ok(()),
                Err(error) => Err(EngineError::Failed(error.to_string())),
            }
        })
        .await
    }
}
