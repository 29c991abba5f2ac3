//! Splits a range of an object into consecutive pieces to fetch, across all its blobs.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::BlobAt;
use enfilade_meta::api::record::{Blob, Content, ObjectRecord, Place, VersionKind};
use enfilade_placement::{BlobId, Stamp};

use super::plan::{Group, Striped};
use crate::path::shape::Shape;
use crate::path::types::{ReadContent, ReadError};

/// The page size for blob lists that are stored in rows.
const PAGE: usize = 256;

/// A piece of an object.
#[derive(Debug, Clone)]
pub(crate) struct Piece {
    pub(crate) blob: BlobId,
    pub(crate) what: PieceSource,
    /// The piece's role in the CRC-64 check; set when the whole blob is read.
    pub(super) check: Option<CrcCheck>,
}

/// The location of a piece's bytes.
#[derive(Debug, Clone)]
pub(crate) enum PieceSource {
    /// Stripes.
    Group(Group),
    /// The bytes `range` of an inline blob of `len` bytes.
    Inline { len: u64, range: Range<u64> },
}

/// The position of a piece in a blob that is read in full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CrcCheck {
    pub(crate) first: bool,
    /// The expected CRC-64/NVME; set on the last piece.
    pub(crate) last: Option<u64>,
}

/// The size limit of a piece. A piece has at least one stripe.
#[derive(Debug, Clone, Copy)]
pub(super) struct PieceLimit {
    /// The most bytes from one member.
    pub(super) member: u64,
    /// The most bytes from all members.
    pub(super) total: u64,
}

impl PieceLimit {
    pub(super) const ONE_STRIPE: Self = Self {
        member: 0,
        total: 0,
    };

    fn stripes(self, shape: Shape) -> u32 {
        let by_member = self.member / u64::from(shape.profile.unit());
        let stripes = by_member.min(self.total / shape.stripe_len());
        u32::try_from(stripes).unwrap_or(u32::MAX).max(1)
    }
}

impl Piece {
    /// The number of requested bytes.
    pub(super) fn len(&self) -> u64 {
        match &self.what {
            PieceSource::Group(group) => group.wanted_bytes(),
            PieceSource::Inline { range, .. } => range.end - range.start,
        }
    }

    /// The memory that the piece occupies unless it has to be decoded.
    pub(super) fn memory(&self) -> u64 {
        match &self.what {
            PieceSource::Group(group) => group.data_memory(),
            PieceSource::Inline { len, .. } => *len,
        }
    }

    /// The CRC-64/NVME of the blob, if the blob is read in full and this is its last piece.
    pub(super) fn expected_crc(&self) -> Option<u64> {
        self.check?.last
    }

    /// Drops the first `bytes`, which must be fewer than the piece has.
    pub(crate) fn skip(&mut self, bytes: u64) {
        match &mut self.what {
            PieceSource::Group(group) => group.skip(bytes),
            PieceSource::Inline { range, .. } => range.start += bytes,
        }
        if let Some(check) = &mut self.check {
            check.first &= bytes == 0;
        }
    }

    /// Keeps the stripes that are within `limit`, and returns the rest.
    fn split_off(&mut self, limit: PieceLimit) -> Option<Self> {
        let PieceSource::Group(group) = &mut self.what else {
            return None;
        };
        let keep = limit.stripes(group.shape) as usize;
        if group.stripes.len() <= keep {
            return None;
        }
        let rest = Group {
            stripes: group.stripes.split_off(keep),
            ..*group
        };
        Some(Self {
            blob: self.blob,
            what: PieceSource::Group(rest),
            check: self.check.as_mut().map(|check| CrcCheck {
                first: false,
                last: check.last.take(),
            }),
        })
    }
}

/// Iterates over the pieces of an object.
pub(crate) struct Pieces {
    metadata: Arc<dyn MetadataClient>,
    at: ObjectKey,
    stamp: Stamp,
    /// The stamp of the content rows, which a recall changes.
    generation: Stamp,
    /// The remaining range of the object.
    range: Range<u64>,
    blobs: VecDeque<BlobAt>,
    /// Whether more blobs are in rows.
    rows: bool,
    current: Option<BlobCursor>,
    /// Pieces that were put back. They come first.
    returned: VecDeque<Piece>,
}

/// The position in the blob being read.
struct BlobCursor {
    blob: Blob,
    striped: Option<Striped>,
    /// The remaining range of the blob.
    range: Range<u64>,
    whole: bool,
    first: bool,
}

impl Pieces {
    pub(crate) fn new(
        metadata: Arc<dyn MetadataClient>,
        at: ObjectKey,
        content: &ReadContent,
        range: Range<u64>,
    ) -> Self {
        let mut offset = 0;
        let place = |blob: &Blob| {
            let at = BlobAt {
                offset,
                blob: blob.clone(),
            };
            offset += blob.len;
            at
        };
        let (blobs, rows) = match content.content.in_record() {
            Some(blobs) => (blobs.iter().map(place).collect(), false),
            None => (VecDeque::new(), true),
        };
        let generation = match &content.content {
            Content::Extended(extended) => extended.residency.generation,
            _ => None,
        };
        Self {
            metadata,
            at,
            stamp: content.stamp,
            generation: generation.unwrap_or(content.stamp),
            range,
            blobs,
            rows,
            current: None,
            returned: VecDeque::new(),
        }
    }

    /// The object and version that is read.
    pub(crate) fn object(&self) -> (&ObjectKey, Stamp) {
        (&self.at, self.stamp)
    }

    /// Whether the version's latest record still references the blobs that are read.
    pub(super) fn are_referenced_by(&self, record: &ObjectRecord) -> bool {
        record.kind == VersionKind::Object
            && record.is_local()
            && record.content_stamp() == self.generation
    }

    /// Makes `piece` the next one again.
    pub(crate) fn put_back(&mut self, piece: Piece) {
        self.returned.push_front(piece);
    }

    /// Puts back the second half of `piece`, the last one taken. Returns `false` if it has only one
    /// stripe.
    pub(super) fn halve(&mut self, piece: &mut Piece) -> bool {
        let half = PieceLimit {
            member: u64::MAX,
            total: piece.memory() / 2,
        };
        let Some(rest) = piece.split_off(half) else {
            return false;
        };
        self.put_back(rest);
        true
    }

    /// Whether it is certain that no piece is left.
    pub(super) fn is_empty(&self) -> bool {
        let in_blob = |current: &BlobCursor| !current.range.is_empty();
        let more_blobs = !self.range.is_empty() && (self.rows || !self.blobs.is_empty());
        self.returned.is_empty() && !self.current.as_ref().is_some_and(in_blob) && !more_blobs
    }

    /// The next piece, within `limit`.
    ///
    /// # Errors
    /// When a page of blobs cannot be fetched, or the record has no extent for a stripe.
    pub(super) async fn next(&mut self, limit: PieceLimit) -> Result<Option<Piece>, ReadError> {
        if let Some(mut piece) = self.returned.pop_front() {
            if let Some(rest) = piece.split_off(limit) {
                self.put_back(rest);
            }
            return Ok(Some(piece));
        }
        loop {
            if let Some(current) = &mut self.current {
                if let Some(piece) = current.next(limit)? {
                    return Ok(Some(piece));
                }
                self.current = None;
            }
            if self.range.start >= self.range.end {
                return Ok(None);
            }
            let Some(next) = self.next_blob().await? else {
                return Ok(None);
            };
            let end = next.offset + next.blob.len;
            let part = self.range.start.max(next.offset)..self.range.end.min(end);
            if part.start < part.end {
                self.range.start = part.end;
                let within = part.start - next.offset..part.end - next.offset;
                self.current = Some(BlobCursor::new(next.blob, within));
            }
        }
    }

    async fn next_blob(&mut self) -> Result<Option<BlobAt>, ReadError> {
        if self.blobs.is_empty() && self.rows {
            let (at, from) = (&self.at, self.range.start);
            let page = self.metadata.blobs(at, self.generation, from, PAGE).await;
            self.blobs = page.map_err(ReadError::Metadata)?.into();
            self.rows = !self.blobs.is_empty();
        }
        Ok(self.blobs.pop_front())
    }
}

impl BlobCursor {
    fn new(blob: Blob, range: Range<u64>) -> Self {
        let striped = match &blob.place {
            Place::Inline => None,
            Place::Striped {
                profile,
                layout,
                extents,
            } => Some(Striped::new(
                blob.id,
                blob.len,
                (*profile, *layout),
                extents.clone(),
            )),
        };
        let whole = range == (0..blob.len);
        Self {
            blob,
            striped,
            range,
            whole,
            first: true,
        }
    }

    fn next(&mut self, limit: PieceLimit) -> Result<Option<Piece>, ReadError> {
        let blob = self.blob.id;
        let what = match &self.striped {
            Some(striped) => {
                let stripes = limit.stripes(striped.shape);
                let group = striped.next_group(&mut self.range, stripes);
                let (k, m) = (striped.shape.needed(), 0);
                let lost = |stripe| ReadError::Lost {
                    blob,
                    stripe,
                    present: m,
                    needed: k,
                };
                group.map_err(|no| lost(no.0))?.map(PieceSource::Group)
            }
            None if self.range.start < self.range.end => {
                let range = self.range.clone();
                self.range.start = range.end;
                Some(PieceSource::Inline {
                    len: self.blob.len,
                    range,
                })
            }
            None => None,
        };
        let Some(what) = what else { return Ok(None) };
        let last = (self.range.start >= self.range.end).then_some(self.blob.crc64);
        let check = self.whole.then_some(CrcCheck {
            first: self.first,
            last,
        });
        self.first = false;
        Ok(Some(Piece { blob, what, check }))
    }
}
