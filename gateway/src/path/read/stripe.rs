//! Tracks the received and outstanding fragments of one stripe.

use std::ops::Range;

use bytes::Bytes;
use enfilade_meta::api::record::Layout;
use enfilade_storage_node::erasure::{Codec, ErasureError};

use super::plan::StripePlan;
use crate::path::shape::Shape;

/// The state of one stripe during a read.
pub(crate) struct StripeRead {
    pub(crate) plan: StripePlan,
    /// Whether parity was requested.
    pub(super) degraded: bool,
    members: Vec<Member>,
}

/// The state of the read from one member.
#[derive(Default)]
struct Member {
    pieces: Vec<(u32, Bytes)>,
    /// The range of the outstanding request.
    asked: Option<Range<u32>>,
    /// The request is overdue but may still complete.
    late: bool,
    /// The fragment is missing or corrupt, or the request failed.
    absent: bool,
    /// The member is not expected to respond and is used only as a last resort.
    avoided: bool,
}

impl StripeRead {
    pub(crate) fn new(shape: Shape, plan: StripePlan) -> Self {
        let members = (0..shape.profile.width())
            .map(|_| Member::default())
            .collect();
        Self {
            plan,
            degraded: false,
            members,
        }
    }

    /// Records a request to a member.
    pub(crate) fn ask(&mut self, member: usize, range: Range<u32>) {
        (self.members[member].asked, self.members[member].late) = (Some(range), false);
    }

    /// Records a member's response, or its failure if `bytes` is `None`.
    pub(crate) fn answer(&mut self, member: usize, range: &Range<u32>, bytes: Option<Bytes>) {
        let member = &mut self.members[member];
        if member.asked.as_ref() == Some(range) {
            member.asked = None;
        }
        match bytes.filter(|bytes| bytes.len() == (range.end - range.start) as usize) {
            Some(bytes) => member.pieces.push((range.start, bytes)),
            None => member.absent = true,
        }
    }

    /// Marks a member for use only as a last resort.
    pub(super) fn avoid(&mut self, member: usize) {
        self.members[member].avoided = true;
    }

    /// Marks all outstanding requests as overdue. Returns whether any was newly marked.
    pub(super) fn all_late(&mut self) -> bool {
        let mut any = false;
        for member in self
            .members
            .iter_mut()
            .filter(|m| m.asked.is_some() && !m.late)
        {
            (member.late, any) = (true, true);
        }
        any
    }

    /// The data fragments that have not arrived.
    pub(crate) fn missing(&self) -> impl Iterator<Item = (usize, Range<u32>)> + '_ {
        let wanted = self.plan.wanted.iter().cloned();
        wanted.filter(|(member, range)| !self.members[*member].has(range))
    }

    /// Whether a required data fragment is unavailable or overdue.
    pub(super) fn is_stuck(&self) -> bool {
        self.missing().any(|(member, _)| {
            let member = &self.members[member];
            member.absent || member.late || (member.avoided && member.asked.is_none())
        })
    }

    /// Whether the requested bytes have arrived or can be decoded.
    pub(super) fn is_done(&self, shape: Shape) -> bool {
        self.missing().next().is_none() || self.sources(shape).count() >= shape.needed()
    }

    /// The received fragments that cover the range needed for decoding.
    fn sources(&self, shape: Shape) -> impl Iterator<Item = (usize, Bytes)> + '_ {
        let columns = self.plan.columns();
        let piece = move |member: usize| Some((member, self.members[member].covering(&columns)?));
        shape.stored().filter_map(piece)
    }

    /// The number of additional fragments to request in order to decode the stripe.
    pub(super) fn lacking(&self, shape: Shape) -> usize {
        let columns = self.plan.columns();
        let coming = |member: &Member| {
            let asked = member
                .asked
                .as_ref()
                .is_some_and(|asked| covers(asked, &columns));
            member.has(&columns) || asked && !member.late
        };
        let coming = shape
            .stored()
            .filter(|member| coming(&self.members[*member]))
            .count();
        shape.needed().saturating_sub(coming)
    }

    /// Members that may have a fragment and have not been asked for the range needed for decoding.
    pub(super) fn candidates(&self, shape: Shape) -> impl Iterator<Item = usize> + '_ {
        let columns = self.plan.columns();
        shape.stored().filter(move |member| {
            let member = &self.members[*member];
            let asked = member
                .asked
                .as_ref()
                .is_some_and(|asked| covers(asked, &columns));
            !member.absent && !asked && !member.has(&columns)
        })
    }

    /// Whether a request is outstanding.
    pub(super) fn is_waiting(&self) -> bool {
        self.members.iter().any(|member| member.asked.is_some())
    }

    /// The numbers of received and required fragments.
    pub(super) fn tally(&self, shape: Shape) -> (usize, usize) {
        (self.sources(shape).count(), shape.needed())
    }

    /// The requested bytes that have arrived, in order.
    pub(super) fn arrived(&self) -> impl Iterator<Item = Bytes> + '_ {
        let wanted = self.plan.wanted.iter();
        wanted.filter_map(|(member, range)| self.members[*member].covering(range))
    }

    /// The requested bytes, in order. Decodes fragments that did not arrive.
    ///
    /// # Errors
    /// Never once [`StripeRead::is_done`] returns true.
    pub(crate) fn finish(&self, codec: &Codec, shape: Shape) -> Result<Vec<Bytes>, ErasureError> {
        let columns = self.plan.columns();
        let missing: Vec<usize> = self.missing().map(|(member, _)| member).collect();
        let len = (columns.end - columns.start) as usize;
        let mut restored: Vec<Vec<u8>> = missing.iter().map(|_| vec![0; len]).collect();
        if !missing.is_empty() {
            let sources: Vec<(usize, Bytes)> = self.sources(shape).take(shape.needed()).collect();
            let sources: Vec<(usize, &[u8])> = sources.iter().map(|(i, b)| (*i, &b[..])).collect();
            let outputs = restored.iter_mut().map(Vec::as_mut_slice);
            let mut outputs: Vec<(usize, &mut [u8])> =
                missing.iter().copied().zip(outputs).collect();
            decode(codec, shape, &sources, &mut outputs)?;
        }
        let mut restored = missing
            .into_iter()
            .zip(restored.into_iter().map(Bytes::from));
        let chunk = |(member, range): &(usize, Range<u32>)| {
            self.members[*member].covering(range).or_else(|| {
                let (_, bytes) = restored.next()?;
                let start = (range.start - columns.start) as usize;
                Some(bytes.slice(start..start + (range.end - range.start) as usize))
            })
        };
        Ok(self.plan.wanted.iter().filter_map(chunk).collect())
    }
}

impl Member {
    /// Whether one piece has all bytes of a range.
    fn has(&self, range: &Range<u32>) -> bool {
        self.locate(range).is_some()
    }

    /// The bytes of a range, when one piece has them all.
    fn covering(&self, range: &Range<u32>) -> Option<Bytes> {
        self.locate(range).map(|(bytes, part)| bytes.slice(part))
    }

    fn locate(&self, range: &Range<u32>) -> Option<(&Bytes, Range<usize>)> {
        self.pieces.iter().find_map(|(start, bytes)| {
            let from = range.start.checked_sub(*start)? as usize;
            let to = from + (range.end - range.start) as usize;
            (to <= bytes.len()).then_some((bytes, from..to))
        })
    }
}

fn covers(outer: &Range<u32>, inner: &Range<u32>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}

fn decode(
    codec: &Codec,
    shape: Shape,
    sources: &[(usize, &[u8])],
    outputs: &mut [(usize, &mut [u8])],
) -> Result<(), ErasureError> {
    match (shape.layout, sources.first()) {
        (Layout::Shortened, Some(source)) => {
            codec.reconstruct_shortened(shape.short_index(), *source, outputs)
        }
        _ => codec.reconstruct(sources, outputs),
    }
}
