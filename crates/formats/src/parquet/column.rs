//! One leaf column of a row group, decoded a batch of rows at a time.

use std::cell::Cell;
use std::sync::Arc;

use enfilade_query::Value;
use parquet::column::reader::{ColumnReader, get_column_reader};
use parquet::data_type::{ByteArray, FixedLenByteArray, Int96};
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::schema::types::ColumnDescPtr;

use super::chunk::{Chunk, dictionary_offset};
use super::pages::FilledPages;
use super::scalar::{Physical, Scalar};
use super::{Result, cause};

/// A column, and a cursor in its current batch. An *entry* is a value, a null or an empty list.
pub(super) struct Column {
    descriptor: ColumnDescPtr,
    scalar: Scalar,
    reader: ColumnReader,
    /// The levels of each entry. They are empty if the column's highest level is zero.
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
    values: Values,
    entries: usize,
    next_entry: Cell<usize>,
    next_value: Cell<usize>,
}

/// The non-null values of a batch, in the vector of the column's physical type.
#[derive(Default)]
struct Values {
    bools: Vec<bool>,
    int32s: Vec<i32>,
    int64s: Vec<i64>,
    int96s: Vec<Int96>,
    floats: Vec<f32>,
    doubles: Vec<f64>,
    arrays: Vec<ByteArray>,
    fixed: Vec<FixedLenByteArray>,
}

impl Column {
    pub(super) fn open(chunk: Chunk, metadata: &ColumnChunkMetaData, rows: usize) -> Result<Self> {
        let descriptor = metadata.column_descr_ptr();
        let corrected = metadata.clone().into_builder();
        let corrected = corrected.set_dictionary_page_offset(dictionary_offset(metadata));
        let read = |metadata| SerializedPageReader::new(Arc::new(chunk), &metadata, rows, None);
        let pages = corrected.build().and_then(read);
        let pages = pages.map_err(|error| in_column(metadata, &cause(error)))?;
        Ok(Self {
            scalar: Scalar::of(&descriptor),
            reader: get_column_reader(Arc::clone(&descriptor), Box::new(FilledPages(pages))),
            descriptor,
            definitions: Vec::new(),
            repetitions: Vec::new(),
            values: Values::default(),
            entries: 0,
            next_entry: Cell::new(0),
            next_value: Cell::new(0),
        })
    }

    /// Replaces the batch with the next `rows` rows.
    pub(super) fn advance(&mut self, rows: usize) -> Result<()> {
        match self.decode(rows)? == rows {
            true => Ok(()),
            false => Err(self.error("it has fewer rows than its row group")),
        }
    }

    /// Checks that the column ends with its row group.
    pub(super) fn finish(&mut self) -> Result<()> {
        match self.decode(1)? {
            0 => Ok(()),
            _ => Err(self.error("it has more rows than its row group")),
        }
    }

    fn decode(&mut self, rows: usize) -> Result<usize> {
        if self.next_entry.get() != self.entries {
            return Err(self.inconsistent());
        }
        self.definitions.clear();
        self.repetitions.clear();
        macro_rules! read {
            ($reader:ident, $values:ident) => {{
                self.values.$values.clear();
                let levels = (Some(&mut self.definitions), Some(&mut self.repetitions));
                $reader.read_records(rows, levels.0, levels.1, &mut self.values.$values)
            }};
        }
        let read = match &mut self.reader {
            ColumnReader::BoolColumnReader(reader) => read!(reader, bools),
            ColumnReader::Int32ColumnReader(reader) => read!(reader, int32s),
            ColumnReader::Int64ColumnReader(reader) => read!(reader, int64s),
            ColumnReader::Int96ColumnReader(reader) => read!(reader, int96s),
            ColumnReader::FloatColumnReader(reader) => read!(reader, floats),
            ColumnReader::DoubleColumnReader(reader) => read!(reader, doubles),
            ColumnReader::ByteArrayColumnReader(reader) => read!(reader, arrays),
            ColumnReader::FixedLenByteArrayColumnReader(reader) => read!(reader, fixed),
        };
        let (rows, _, entries) = read.map_err(|error| self.error(&cause(error)))?;
        self.entries = entries;
        self.next_entry.set(0);
        self.next_value.set(0);
        Ok(rows)
    }

    /// The definition level of the next entry.
    pub(super) fn definition(&self) -> Result<i16> {
        let next = self.next_entry.get();
        match next < self.entries {
            true => Ok(self.definitions.get(next).copied().unwrap_or(0)),
            false => Err(self.inconsistent()),
        }
    }

    /// The repetition level of the next entry, which is zero at the start of a row.
    pub(super) fn repetition(&self) -> i16 {
        let level = self.repetitions.get(self.next_entry.get());
        level.copied().unwrap_or(0)
    }

    /// Takes the next entry, which must be a null or an empty list at level `definition`.
    pub(super) fn skip(&self, definition: i16) -> Result<()> {
        if self.definition()? != definition {
            return Err(self.inconsistent());
        }
        self.next_entry.set(self.next_entry.get() + 1);
        Ok(())
    }

    /// Takes the next entry, which must be a value.
    pub(super) fn take(&self) -> Result<Value<'_>> {
        self.skip(self.descriptor.max_def_level())?;
        let index = self.next_value.replace(self.next_value.get() + 1);
        let physical = self.physical(index).ok_or_else(|| self.inconsistent())?;
        let value = self.scalar.value(physical);
        value.map_err(|cause| self.error(&cause))
    }

    fn physical(&self, index: usize) -> Option<Physical<'_>> {
        let values = &self.values;
        Some(match self.reader {
            ColumnReader::BoolColumnReader(_) => Physical::Bool(*values.bools.get(index)?),
            ColumnReader::Int32ColumnReader(_) => Physical::Int32(*values.int32s.get(index)?),
            ColumnReader::Int64ColumnReader(_) => Physical::Int64(*values.int64s.get(index)?),
            ColumnReader::Int96ColumnReader(_) => Physical::Int96(*values.int96s.get(index)?),
            ColumnReader::FloatColumnReader(_) => Physical::Float(*values.floats.get(index)?),
            ColumnReader::DoubleColumnReader(_) => Physical::Double(*values.doubles.get(index)?),
            ColumnReader::ByteArrayColumnReader(_) => {
                Physical::Bytes(values.arrays.get(index)?.data())
            }
            ColumnReader::FixedLenByteArrayColumnReader(_) => {
                Physical::Bytes(values.fixed.get(index)?.data())
            }
        })
    }

    fn inconsistent(&self) -> String {
        self.error("its levels of nesting are inconsistent")
    }

    fn error(&self, cause: &str) -> String {
        format!("column {}: {cause}", self.descriptor.path())
    }
}

pub(super) fn in_column(chunk: &ColumnChunkMetaData, cause: &str) -> String {
    format!("column {}: {cause}", chunk.column_path())
}
