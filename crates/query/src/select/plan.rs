//! A request, parsed and checked.

use super::csv::{Dialect, Mark, Schema};
use super::request::{Compression, FileHeader, Input, Request};
use super::writer::Format;
use crate::{Error, Query, Result, Timestamp};

/// The greatest [`Query::weight`] of an expression that storage nodes evaluate.
const SPLIT_WEIGHT_MAX: usize = 2000;

/// A query that is ready to run. Any number of scanners and filters can share one plan.
#[derive(Debug)]
pub struct Plan {
    request: Request,
    query: Query,
    pub(super) format: Format,
    /// The syntax of the input, if it is CSV.
    pub(super) dialect: Option<Dialect>,
    /// The CSV columns of the query, unless they depend on a header that is still to be read.
    pub(super) schema: Option<Schema>,
}

impl Plan {
    /// Parses the expression and checks the options.
    pub fn new(request: Request) -> Result<Self> {
        let now = Timestamp::from_unix_millis(request.now_millis).ok_or_else(|| {
            Error::new(
                "InternalError",
                "the current time is out of range; set the clock",
            )
        })?;
        let query = Query::parse(&request.expression, now)?;
        let format = Format::new(&request.output)?;
        let json = matches!(request.input, Input::JsonDocument | Input::JsonLines);
        if !json && !query.source().is_empty() {
            return Err(Error::new(
                "UnsupportedSyntax",
                "a path in the FROM clause needs JSON input; use FROM S3Object",
            ));
        }
        let (mut dialect, mut schema) = (None, None);
        if let Input::Csv(csv) = &request.input {
            dialect = Some(Dialect::new(csv)?);
            if csv.header != FileHeader::Use || request.header.is_some() {
                schema = Some(Schema::new(&query, request.header.clone())?);
            }
        }
        Ok(Self {
            request,
            query,
            format,
            dialect,
            schema,
        })
    }

    /// Returns the request that this plan runs.
    pub fn request(&self) -> &Request {
        &self.request
    }

    /// Returns the parsed statement.
    pub fn query(&self) -> &Query {
        &self.query
    }

    /// Tells whether units of the object can be filtered separately: the format has a delimiter at
    /// which a reader can start, and the expression is cheap enough for a storage node.
    pub fn is_splittable(&self) -> bool {
        self.request.compression == Compression::None
            && matches!(self.request.input, Input::Csv(_) | Input::JsonLines)
            && self.query.weight() <= SPLIT_WEIGHT_MAX
    }

    /// Returns the delimiter of a splittable input.
    pub(super) fn record_delimiter(&self) -> Mark {
        self.dialect
            .as_ref()
            .map_or(Mark::LINE_FEED, |dialect| dialect.record)
    }

    /// Returns the length of text to evaluate in one call. The time that a byte takes grows with
    /// the expression, so a long expression gets a short step.
    pub(super) fn step_bytes(&self) -> usize {
        ((32 << 20) / self.query.weight().max(1)).clamp(1, 1 << 20)
    }
}
