//! The messages between a parent and its child. Both run the same executable, so the format has
//! no version.
//!
//! A frame is a 32-bit little-endian length and a postcard value. The child sends
//! [`Message::Ready`], the parent sends a [`Task`], and from then on only the child sends frames.

use std::io;
use std::ops::Range;

use enfilade_query::select::Request;
use serde::{Deserialize, Serialize};

/// The longest range that a child may request at once.
pub(super) const READ_MAX: usize = 1 << 20;

/// The longest output in one message, and the longest frame from a child.
pub(super) const OUTPUT_MAX: usize = 256 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Task {
    /// The length of the object.
    pub(super) size: u64,
    pub(super) work: Work,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Work {
    Extract,
    /// A query, and its scan range.
    Select(Box<Request>, Option<Range<u64>>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// The child is confined. A failure before this message is not the file's fault.
    Ready,
    /// The parent replies with these bytes of the object, without a frame.
    Read {
        offset: u64,
        len: usize,
    },
    /// `len` bytes of output follow the frame.
    Output {
        len: usize,
        processed: u64,
    },
    Done,
    Fault(String),
    Query(enfilade_query::Error),
}

pub(super) fn frame(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 4];
    postcard::to_extend(value, &mut frame).map_err(io::Error::other)?;
    let len = u32::try_from(frame.len() - 4).map_err(io::Error::other)?;
    frame[..4].copy_from_slice(&len.to_le_bytes());
    Ok(frame)
}
