//! The metadata at the end of a Parquet file.

use std::ops::Range;

use parquet::file::metadata::{
    ParquetMetaData, ParquetMetaDataOptions, ParquetMetaDataReader, ParquetStatisticsPolicy,
};
use parquet::schema::types::SchemaDescPtr;

use super::{Result, cause, thrift};
use crate::sandbox::RangeFile;

/// The length of the footer, and the magic number.
const TRAILER: u64 = 8;

/// The magic number at the start of the file.
const HEADER: u64 = 4;

/// The most of a footer that extraction reads. A decoded footer is up to ten times as large.
const DESCRIBED_MAX: u64 = 1 << 20;

/// The shape of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Table {
    /// The names of the top-level columns.
    pub(crate) columns: Vec<String>,
    /// `None` if the footer is so large that only the schema at its start was read.
    pub(crate) rows: Option<u64>,
}

/// Reads the columns and the number of rows from the footer.
pub(crate) fn describe(file: &RangeFile) -> Result<Table> {
    let range = locate(file)?;
    let end = range.end.min(range.start + DESCRIBED_MAX);
    let footer = Footer::read_range(file, range.start..end)?;
    let fields = footer.schema.root_schema().get_fields();
    let columns = fields.iter().map(|field| field.name().to_owned()).collect();
    let rows = match end == range.end {
        true => u64::try_from(check_counts(&footer.decode(&[])?)?).ok(),
        false => None,
    };
    Ok(Table { columns, rows })
}

/// A footer of which only the schema is decoded.
pub(super) struct Footer {
    pub(super) schema: SchemaDescPtr,
    bytes: Vec<u8>,
}

impl Footer {
    pub(super) fn read(file: &RangeFile) -> Result<Self> {
        Self::read_range(file, locate(file)?)
    }

    fn read_range(file: &RangeFile, range: Range<u64>) -> Result<Self> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = file.read_exact_at(&mut bytes, range.start);
        read.map_err(|error| error.to_string())?;
        let schema = ParquetMetaDataReader::decode_schema(&bytes);
        let schema = schema.map_err(|error| format!("invalid schema: {}", cause(error)))?;
        Ok(Self { schema, bytes })
    }

    /// Decodes the row groups, with the statistics of the leaf columns in `statistics` only.
    pub(super) fn decode(mut self, statistics: &[usize]) -> Result<ParquetMetaData> {
        thrift::hide_private_fields(&mut self.bytes);
        let options = ParquetMetaDataOptions::new()
            .with_schema(self.schema)
            .with_column_stats_policy(ParquetStatisticsPolicy::skip_except(statistics))
            .with_encoding_stats_policy(ParquetStatisticsPolicy::SkipAll)
            .with_size_stats_policy(ParquetStatisticsPolicy::SkipAll);
        let metadata =
            ParquetMetaDataReader::decode_metadata_with_options(&self.bytes, Some(&options));
        let metadata = metadata.map_err(|error| format!("invalid footer: {}", cause(error)))?;
        check_counts(&metadata)?;
        Ok(metadata)
    }
}

fn locate(file: &RangeFile) -> Result<Range<u64>> {
    if file.size() < HEADER + TRAILER {
        return Err(format!("{} bytes are too few for Parquet", file.size()));
    }
    let end = file.size() - TRAILER;
    let mut trailer = [0; TRAILER as usize];
    let read = file.read_exact_at(&mut trailer, end);
    read.map_err(|error| error.to_string())?;
    let [a, b, c, d, magic @ ..] = trailer;
    let len = u64::from(u32::from_le_bytes([a, b, c, d]));
    match &magic {
        b"PAR1" if len <= end - HEADER => Ok(end - len..end),
        b"PAR1" => Err(format!("the footer of {len} bytes is longer than the file")),
        b"PARE" => Err("the file uses Parquet's own encryption, which is not supported".to_owned()),
        _ => Err("the file does not end with PAR1: it is truncated, or not Parquet".to_owned()),
    }
}

/// A footer has no checksum, but it states each count several times. `COUNT(*)` reads no page, so
/// it relies on this check. Returns the number of rows.
fn check_counts(metadata: &ParquetMetaData) -> Result<i128> {
    let mut total = 0;
    for (index, group) in metadata.row_groups().iter().enumerate() {
        let rows = group.num_rows();
        let agrees = group.columns().iter().all(|chunk| {
            let repeats = chunk.column_descr().max_rep_level() > 0;
            chunk.num_values() == rows || (repeats && chunk.num_values() > rows)
        });
        if rows < 0 || !agrees {
            let number = index + 1;
            return Err(format!(
                "invalid footer: the columns of row group {number} do not have its {rows} rows"
            ));
        }
        total += i128::from(rows);
    }
    let rows = metadata.file_metadata().num_rows();
    // Early versions of parquet-rs left the file's count at zero.
    if total != i128::from(rows) && rows != 0 {
        return Err(format!(
            "invalid footer: the file has {rows} rows, but its row groups have {total}"
        ));
    }
    Ok(total)
}
