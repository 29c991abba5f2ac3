//! The query of one object, from its bytes to the bytes of the result.

use std::ops::Range;
use std::sync::Arc;

use super::OUTPUT_BATCH;
use super::compression::Decompressor;
use super::encoding::Encoding;
use super::plan::Plan;
use super::reader::{Pass, Reader, Stop};
use super::request::{Compression, Input, Request};
use super::rows::Tally;
use super::unit::Filtered;
use crate::{Error, Output, Result};

/// The most bytes that one call takes from the object, or from the decompressor.
const INPUT_BATCH: usize = 256 << 10;

/// A query in progress over a CSV or JSON object.
///
/// Each call does a bounded amount of work and appends a bounded amount of output, whatever the
/// compression ratio. After an error, the output holds the rows before the bad record, and the
/// scanner must not be used again.
#[derive(Debug)]
pub struct Scanner {
    plan: Arc<Plan>,
    range: Option<Range<u64>>,
    decompressor: Option<Decompressor>,
    encoding: Encoding,
    reader: Reader,
    tally: Tally,
    phase: Phase,
    /// The offset in the object of the first byte that has not been taken.
    taken: u64,
    /// The decoded text, of which `text[read..]` has not been read.
    text: Vec<u8>,
    read: usize,
    /// The offset of `text[0]` in the whole decoded text.
    text_offset: u64,
    /// Whether the unread text may hold complete records.
    backlog: bool,
    /// Whether all the input has been decoded.
    ended: bool,
    /// An error of decoding, which is reported once the text before it has been read.
    failure: Option<Error>,
    processed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The encoding or the header is still unknown.
    Start,
    /// The scanner discards the end of a record that starts before the scan range.
    Seek,
    Records,
    Done,
}

impl Scanner {
    /// Starts a query of the whole object, or of the records that start within `range`.
    pub fn new(plan: Arc<Plan>, range: Option<Range<u64>>) -> Result<Self> {
        if plan.request().input == Input::Parquet {
            return Err(Error::new(
                "InternalError",
                "the text scanner cannot read Parquet",
            ));
        }
        if range.is_some() {
            check_scan_range(&plan)?;
        }
        Ok(Self {
            range,
            decompressor: Decompressor::new(plan.request().compression),
            encoding: Encoding::default(),
            reader: Reader::new(&plan, true),
            tally: Tally::new(&plan),
            phase: Phase::Start,
            taken: 0,
            text: Vec::new(),
            read: 0,
            text_offset: 0,
            backlog: false,
            ended: false,
            failure: None,
            processed: 0,
            plan,
        })
    }

    /// Returns the offset in the object from which the scanner needs to be fed.
    ///
    /// It starts at zero, where the encoding and the header are. With a scan range it then jumps
    /// forward once, possibly beyond the end of the object.
    pub fn position(&self) -> u64 {
        // Staying one byte short makes the caller feed the same bytes until all are evaluated.
        self.taken - u64::from(self.backlog && self.is_verbatim())
    }

    /// Tells whether the `LIMIT` or the end of the scan range has been reached.
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Done || self.tally.rows_left() == 0
    }

    /// Returns the number of bytes that the query has covered, after decompression.
    pub fn processed(&self) -> u64 {
        self.processed
    }

    /// Makes progress on `bytes`, which are at `offset` in the object, and appends rows to `out`.
    ///
    /// `offset` must not exceed [`position`](Self::position). Call again with the same bytes while
    /// the position is within them and the scanner is not done.
    pub fn feed(&mut self, offset: u64, bytes: &[u8], out: &mut Vec<u8>) -> Result<()> {
        if self.is_done() {
            return Ok(());
        }
        if !self.backlog {
            let skipped = self.taken.checked_sub(offset).ok_or_else(|| {
                let message = format!("the scan needs byte {} but got byte {offset}", self.taken);
                Error::new("InternalError", message)
            })?;
            let bytes = &bytes[skipped.min(bytes.len() as u64) as usize..];
            self.decode(&bytes[..bytes.len().min(INPUT_BATCH)], false);
        }
        self.evaluate(out)
    }

    /// Ends the query, at the end of the object or when the scanner is done. Call again while it
    /// returns false.
    pub fn finish(&mut self, out: &mut Vec<u8>) -> Result<bool> {
        if !self.is_done() {
            if !self.backlog {
                self.decode(&[], true);
            }
            self.evaluate(out)?;
            if !self.is_done() && (self.backlog || !self.ended) {
                return Ok(false);
            }
        }
        self.phase = Phase::Done;
        self.tally.finish(&self.plan, out)?;
        Ok(true)
    }

    /// Returns the request for [`filter_unit`](super::filter_unit), once the start of the object
    /// has been fed and if its units can be filtered separately.
    pub fn unit_request(&self) -> Option<Request> {
        self.takes_units().then(|| Request {
            header: self.reader.header().map(<[String]>::to_vec),
            ..self.plan.request().clone()
        })
    }

    /// Takes the result of the unit at `offset` in place of its bytes, and appends rows to `out`.
    ///
    /// Returns false if the result does not apply, and the unit must then be fed from `offset`.
    /// The output and any error are the same as if the unit had been fed.
    pub fn accept(&mut self, offset: u64, unit: &Filtered, out: &mut Vec<u8>) -> Result<bool> {
        let end = offset.saturating_add(u64::from(unit.len));
        let fits = self.takes_units()
            && !self.backlog
            && offset == self.taken
            && unit.head.len() + unit.tail.len() <= unit.len as usize
            && self.range.as_ref().is_none_or(|range| end <= range.end);
        if !fits {
            return Ok(false);
        }
        self.feed(offset, &unit.head, out)?;
        let at_boundary = self.phase == Phase::Records
            && self.position() == offset + unit.head.len() as u64
            && self.read == self.text.len()
            && self.reader.is_between_records();
        if !at_boundary || u64::from(unit.rows) >= self.tally.rows_left() {
            return Ok(false);
        }
        if matches!(self.plan.query().output(), Output::Aggregates) {
            let partial = postcard::from_bytes(&unit.output);
            if !partial.is_ok_and(|partial| self.tally.aggregates.merge(&partial).is_ok()) {
                return Ok(false);
            }
        } else {
            out.extend_from_slice(&unit.output);
            self.tally.rows += u64::from(unit.rows);
        }
        self.tally.records += u64::from(unit.records);
        self.processed += end - self.taken;
        self.skip_to(end - unit.tail.len() as u64);
        self.text.extend_from_slice(&unit.tail);
        self.taken = end;
        Ok(true)
    }

    /// Tells whether the text is the object itself, so that both have the same offsets.
    fn is_verbatim(&self) -> bool {
        self.decompressor.is_none() && matches!(self.encoding, Encoding::Utf8)
    }

    fn takes_units(&self) -> bool {
        self.phase != Phase::Start && self.plan.is_splittable() && self.is_verbatim()
    }

    /// Appends the text of `bytes`, or of their start, to the unread text. `last` says that the
    /// object has no more bytes.
    fn decode(&mut self, mut bytes: &[u8], mut last: bool) {
        self.text.drain(..self.read);
        self.text_offset += self.read as u64;
        self.read = 0;
        let (from, offered) = (self.text.len(), bytes.len());
        let mut result = Ok(());
        if let Some(decompressor) = &mut self.decompressor {
            result = decompressor.decode(&mut bytes, INPUT_BATCH, &mut self.text);
            // The decompressor can hold much text after it has taken its last byte.
            last &= self.text.len() == from;
            if last {
                result = result.and(decompressor.finish());
            }
        } else {
            self.text.extend_from_slice(std::mem::take(&mut bytes));
        }
        self.taken += (offered - bytes.len()) as u64;
        self.processed += (self.text.len() - from) as u64;
        let nul = self
            .plan
            .dialect
            .is_some_and(|dialect| dialect.field.contains(&0) || dialect.record.contains(&0));
        let converted = self.encoding.convert(&mut self.text, from, last, nul);
        self.failure = result.and(converted).err();
        self.ended = last && self.failure.is_none();
    }

    /// Makes one pass over the unread text.
    fn evaluate(&mut self, out: &mut Vec<u8>) -> Result<()> {
        if self.range.is_some() && matches!(self.encoding, Encoding::Utf16(_)) {
            return Err(unsupported_range("UTF-16 text"));
        }
        let known = !matches!(self.encoding, Encoding::Unknown(_));
        if self.phase == Phase::Start && known && !self.reader.awaits_header() {
            self.enter_range();
        }
        if self.phase == Phase::Seek {
            self.seek();
        }
        self.backlog = false;
        if known && matches!(self.phase, Phase::Start | Phase::Records) {
            let end = self.range.as_ref().map_or(u64::MAX, |range| range.end);
            let mut pass = Pass {
                plan: &self.plan,
                tally: &mut self.tally,
                text: &self.text,
                at: self.read,
                starts_object: self.text_offset == 0,
                last: self.ended,
                strict: self.range.is_some(),
                end: end
                    .saturating_sub(self.text_offset)
                    .try_into()
                    .unwrap_or(usize::MAX),
                pause_at: self.read + self.plan.step_bytes(),
                pause_output: out.len() + OUTPUT_BATCH,
                out,
            };
            let stop = self.reader.read(&mut pass);
            self.read = pass.at;
            match stop.map_err(|error| self.locate(&error))? {
                Stop::Starved => {}
                Stop::Paused => self.backlog = true,
                Stop::Done => self.phase = Phase::Done,
            }
        }
        match &self.failure {
            Some(error) if !self.backlog && !self.is_done() => Err(self.locate(error)),
            _ => Ok(()),
        }
    }

    /// Moves from the start of the data to the last place where a delimiter can begin that ends at
    /// the start of the scan range.
    fn enter_range(&mut self) {
        let start = self.range.as_ref().map_or(0, |range| range.start);
        let here = self.text_offset + self.read as u64;
        if start <= here {
            self.phase = Phase::Records;
            return;
        }
        self.phase = Phase::Seek;
        let target = start
            .saturating_sub(self.plan.record_delimiter().len() as u64)
            .max(here);
        if target > self.taken {
            self.skip_to(target);
        } else {
            self.read = (target - self.text_offset) as usize;
        }
    }

    /// Discards the text up to the end of the next record delimiter.
    fn seek(&mut self) {
        let delimiter = self.plan.record_delimiter();
        if let Some(found) = delimiter.find(&self.text[self.read..]) {
            self.read += found + delimiter.len();
            self.phase = Phase::Records;
            return;
        }
        self.read = self
            .read
            .max(self.text.len().saturating_sub(delimiter.len() - 1));
        if self
            .range
            .as_ref()
            .is_some_and(|range| self.taken >= range.end)
        {
            self.phase = Phase::Done;
        }
    }

    /// Continues at `offset` of an object whose text is verbatim.
    fn skip_to(&mut self, offset: u64) {
        self.text.clear();
        self.read = 0;
        self.text_offset = offset;
        self.taken = offset;
    }

    /// Adds the number and the offset of the next record to an error.
    fn locate(&self, error: &Error) -> Error {
        let offset = self.text_offset + self.read as u64;
        let decoded = self.decompressor.is_some() || matches!(self.encoding, Encoding::Utf16(_));
        let note = match &self.range {
            _ if decoded => " of the decoded text",
            Some(range) if range.start > 0 => "; records are counted from the scan range",
            _ => "",
        };
        if self.reader.awaits_header() {
            return error.clone().with_message(format!("header: {error}"));
        }
        let message = format!("{error} (at offset {offset}{note})");
        error
            .clone()
            .with_message(message)
            .in_record(self.tally.records + 1)
    }
}

/// Checks that a reader can find the first record of a scan range.
fn check_scan_range(plan: &Plan) -> Result<()> {
    let request = plan.request();
    let obstacle = match &request.input {
        _ if request.compression != Compression::None => "a compressed object",
        Input::JsonDocument => "the JSON type DOCUMENT",
        Input::Csv(csv) if csv.allow_quoted_record_delimiter => "AllowQuotedRecordDelimiter",
        _ if plan.record_delimiter().overlaps_itself() => "a RecordDelimiter of equal characters",
        _ => return Ok(()),
    };
    Err(unsupported_range(obstacle))
}

fn unsupported_range(obstacle: &str) -> Error {
    let message = format!("a scan range cannot be used with {obstacle}; remove ScanRange");
    Error::new("UnsupportedScanRangeInput", message)
}
