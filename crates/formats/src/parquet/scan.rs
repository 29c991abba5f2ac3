//! A query over the row groups of a Parquet file.

use std::ops::Range;
use std::sync::Arc;

use enfilade_query::select::{Plan, Request, Rows};
use enfilade_query::{Error, Query, Value};
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, RowGroupMetaData};
use parquet::schema::types::Type;

use super::chunk::{Chunk, extent};
use super::column::{Column, in_column};
use super::footer::Footer;
use super::layout::{Layout, leaf_at};
use super::statistics::bounds;
use crate::sandbox::{Failure, RangeFile, Results};

/// The most rows that are decoded at once.
const BATCH_ROWS: u64 = 1024;

/// The intended size of the decoded rows, which keep their pages in memory.
const BATCH_BYTES: u64 = 4 << 20;

/// The memory of a decoded entry, apart from the bytes of a string.
const ENTRY_BYTES: u64 = 40;

/// The amount of output that is collected before it is sent.
const OUTPUT_BATCH: usize = 128 << 10;

/// Runs a query over the row groups that start in `range`, or over all of them.
pub(crate) fn select(
    file: &RangeFile,
    request: Request,
    range: Option<Range<u64>>,
    results: &Results<'_>,
) -> Result<(), Failure> {
    let plan = Arc::new(Plan::new(request)?);
    let query = plan.query();
    let footer = Footer::read(file).map_err(Failure::fault)?;
    let schema = footer.schema.root_schema();
    check_names(schema, query)?;
    let layout = Layout::new(schema, query).map_err(Failure::fault)?;
    let filter = Filter::new(schema, query);
    let wanted: Vec<usize> = filter.leaves.iter().flatten().copied().collect();
    let metadata = footer.decode(&wanted).map_err(Failure::fault)?;
    let mut scan = Scan {
        file,
        layout,
        results,
        rows: Rows::new(Arc::clone(&plan)),
        output: Vec::new(),
        processed: 0,
    };
    for (index, group) in metadata.row_groups().iter().enumerate() {
        if scan.rows.is_done() {
            break;
        }
        let rows = group.num_rows().unsigned_abs();
        let is_inside = |range: &Range<u64>| range.contains(&start(group, file.size()));
        let is_needed = rows > 0
            && range.as_ref().is_none_or(is_inside)
            && filter.may_match(metadata.file_metadata(), group);
        if !is_needed {
            scan.rows.skip(rows);
            continue;
        }
        let scanned = scan.row_group(group, rows);
        scan.flush()?;
        scanned.map_err(|failure| match failure {
            Failure::Fault(cause) => Failure::Fault(format!("row group {}: {cause}", index + 1)),
            other => other,
        })?;
    }
    scan.rows.finish(&mut scan.output)?;
    scan.flush()
}

/// Refuses a column that the file lacks, because a misspelt name would silently match no row.
fn check_names(schema: &Type, query: &Query) -> Result<(), Error> {
    for name in query.columns().iter().filter_map(|path| path.first()) {
        let columns = schema.get_fields().iter().map(|field| field.name());
        // `_1` is the row itself.
        if name.find(columns)?.is_none() && name.position() != Some(0) {
            let name: String = name.text.chars().take(100).collect();
            let message = format!(
                "the Parquet file has no column {name:?}; `SELECT * FROM S3Object LIMIT 1` with \
                 JSON output shows its columns"
            );
            return Err(Error::new("MissingHeaders", message));
        }
    }
    Ok(())
}

/// The offset of a row group's first page. Scan ranges that cover the file cover this offset
/// once, even if the footer is damaged.
fn start(group: &RowGroupMetaData, size: u64) -> u64 {
    let extents = group.columns().iter().flat_map(|chunk| extent(chunk, size));
    let start = extents.map(|extent| extent.start).min();
    start.unwrap_or(0).min(size - 1)
}

/// The test of a row group's statistics against the WHERE clause.
struct Filter<'a> {
    query: &'a Query,
    /// For each column of the clause, the leaf column that holds it.
    leaves: Vec<Option<usize>>,
}

impl<'a> Filter<'a> {
    fn new(schema: &Type, query: &'a Query) -> Self {
        let paths = query.columns()[..query.filter_columns()].iter();
        let leaves = paths.map(|path| leaf_at(schema, &path.steps)).collect();
        Self { query, leaves }
    }

    fn may_match(&self, file: &FileMetaData, group: &RowGroupMetaData) -> bool {
        self.query.may_match(&|column| {
            let leaf = (*self.leaves.get(column)?)?;
            bounds(group.column(leaf), file.column_order(leaf))
        })
    }
}

struct Scan<'a> {
    file: &'a RangeFile,
    layout: Layout,
    results: &'a Results<'a>,
    rows: Rows,
    output: Vec<u8>,
    processed: u64,
}

impl Scan<'_> {
    fn row_group(&mut self, group: &RowGroupMetaData, rows: u64) -> Result<(), Failure> {
        let leaves = self.layout.leaves.iter();
        let chunks: Vec<_> = leaves.map(|leaf| group.column(*leaf)).collect();
        let mut columns = open(self.file, &chunks, rows).map_err(Failure::fault)?;
        let total = |size: fn(&ColumnChunkMetaData) -> i64| {
            let sizes = chunks.iter().map(|chunk| size(chunk).unsigned_abs());
            sizes.fold(0, u64::saturating_add)
        };
        let bytes = total(ColumnChunkMetaData::uncompressed_size);
        let entries = total(ColumnChunkMetaData::num_values);
        self.processed = self.processed.saturating_add(bytes);
        let row_bytes = bytes.saturating_add(entries.saturating_mul(ENTRY_BYTES)) / rows;
        let batch_max = (BATCH_BYTES / row_bytes.max(1)).clamp(1, BATCH_ROWS);
        let mut left = rows;
        while left > 0 {
            let batch = left.min(batch_max);
            for column in &mut columns {
                column.advance(batch as usize).map_err(Failure::fault)?;
            }
            self.batch(&columns, batch)?;
            if self.rows.is_done() {
                return Ok(());
            }
            left -= batch;
        }
        let finished = columns.iter_mut().try_for_each(Column::finish);
        finished.map_err(Failure::fault)
    }

    fn batch(&mut self, columns: &[Column], rows: u64) -> Result<(), Failure> {
        let mut row = Value::Object(Vec::new());
        for _ in 0..rows {
            if let Value::Object(fields) = &mut row {
                fields.clear();
                let assembled = self.layout.assemble(columns, fields);
                assembled.map_err(Failure::fault)?;
            }
            self.rows.push(&row, &mut self.output)?;
            if self.rows.is_done() {
                break;
            }
            if self.output.len() >= OUTPUT_BATCH {
                self.results.send(&self.output, self.processed)?;
                self.output.clear();
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.results.send(&self.output, self.processed)?;
        self.output.clear();
        Ok(())
    }
}

fn open(
    file: &RangeFile,
    chunks: &[&ColumnChunkMetaData],
    rows: u64,
) -> super::Result<Vec<Column>> {
    let locate = |chunk| extent(chunk, file.size()).map_err(|cause| in_column(chunk, &cause));
    let extents: super::Result<Vec<_>> = chunks.iter().copied().map(locate).collect();
    let opened = Chunk::open_all(file, &extents?).map_err(|error| error.to_string())?;
    let pairs = opened.into_iter().zip(chunks);
    pairs
        .map(|(chunk, metadata)| Column::open(chunk, metadata, rows as usize))
        .collect()
}
