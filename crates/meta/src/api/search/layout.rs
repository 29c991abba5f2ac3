//! Reads single fields of an encoded [`ObjectRecord`](crate::api::record::ObjectRecord) in place.
//!
//! This module repeats the order of the record's fields, which is a stable format.

use enfilade_placement::Stamp;
use serde::Deserialize;

use crate::api::encoding::{self, EncodingError, PostcardError};
use crate::api::extension::Extension;
use crate::api::extracted::FieldValue;
use crate::api::record::{Checksum, Lock, VersionKind};

/// The position of [`Content::Extended`](crate::api::record::Content::Extended) in its enum.
const EXTENDED: u32 = 2;

/// The position of [`Extension::Extracted`] in its enum.
const EXTRACTED: u32 = 8;

/// The fields that precede the attributes.
#[derive(Deserialize)]
pub(super) struct Head<'a> {
    _stamp: Stamp,
    pub(super) kind: VersionKind,
    _null_version: bool,
    pub(super) len: u64,
    pub(super) etag: &'a str,
    pub(super) modified_ms: u64,
}

/// The maps with which the attributes begin, in their order.
#[derive(Clone, Copy)]
pub(super) enum Map {
    Headers,
    Metadata,
    Tags,
}

/// The encoded attributes of a record, and all that follows them.
#[derive(Clone, Copy)]
pub(super) struct Attributes<'a>(&'a [u8]);

/// Decodes the head of a record.
pub(super) fn split(record: &[u8]) -> Result<(Head<'_>, Attributes<'_>), EncodingError> {
    let (head, rest) = encoding::decode_start(record)?;
    Ok((head, Attributes(rest)))
}

impl<'a> Attributes<'a> {
    /// The value of the first entry of a map whose name is selected.
    pub(super) fn entry(
        self,
        map: Map,
        select: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<&'a str>, PostcardError> {
        let mut rest = self.after_maps(map as usize)?;
        for _ in 0..take::<usize>(&mut rest)? {
            if select(take(&mut rest)?) {
                return take(&mut rest).map(Some);
            }
            take::<&[u8]>(&mut rest)?;
        }
        Ok(None)
    }

    /// The extracted field with this name.
    pub(super) fn extracted(self, name: &str) -> Result<Option<FieldValue>, PostcardError> {
        let mut rest = self.after_maps(Map::Tags as usize + 1)?;
        let (_lock, _checksum, _parts): (Lock, Option<Checksum>, Vec<u64>) = take(&mut rest)?;
        if take::<u32>(&mut rest)? != EXTENDED {
            return Ok(None);
        }
        let (_revision, extensions): (u64, usize) = take(&mut rest)?;
        for _ in 0..extensions {
            if postcard::from_bytes::<u32>(rest)? != EXTRACTED {
                take::<Extension>(&mut rest)?;
                continue;
            }
            let (_kind, _extractor, _round, fields): (u32, u32, u32, usize) = take(&mut rest)?;
            for _ in 0..fields {
                let (other, value): (&[u8], FieldValue) = take(&mut rest)?;
                if other == name.as_bytes() {
                    return Ok(Some(value));
                }
            }
        }
        Ok(None)
    }

    fn after_maps(self, count: usize) -> Result<&'a [u8], PostcardError> {
        let mut rest = self.0;
        for _ in 0..count {
            for _ in 0..take::<usize>(&mut rest)? {
                take::<(&[u8], &[u8])>(&mut rest)?;
            }
        }
        Ok(rest)
    }
}

/// Decodes a value from the start of `rest`, and advances past it.
fn take<'a, T: Deserialize<'a>>(rest: &mut &'a [u8]) -> Result<T, PostcardError> {
    let value;
    (value, *rest) = postcard::take_from_bytes(rest)?;
    Ok(value)
}
