//! A merging iterator over several tables, which reads them in chunks.

use std::collections::VecDeque;

use crate::rows::{Rows, RowsError, Table};
use crate::typed::{self, Span};

/// Rows read from a table at first, and after a seek.
const CHUNK_MIN: usize = 8;
/// Maximum number of rows read from a table at once.
const CHUNK_MAX: usize = 256;

/// A live row, or the key of a deleted one.
pub(super) struct MergedRow {
    /// The table.
    pub(super) table: Table,
    /// The key.
    pub(super) key: Vec<u8>,
    /// The value, unless the row was removed.
    pub(super) value: Option<Vec<u8>>,
}

/// Iterates over the rows of several tables in key order.
pub(super) struct Merge<'r> {
    rows: &'r dyn Rows,
    end: Option<Vec<u8>>,
    heads: Vec<Head>,
}

/// The cursor of one table.
struct Head {
    table: Table,
    read: VecDeque<(Vec<u8>, Option<Vec<u8>>)>,
    /// Where the next chunk begins; none at the end.
    from: Option<Vec<u8>>,
    chunk: usize,
}

impl<'r> Merge<'r> {
    /// Starts at the first row of the span. For equal keys, the earlier table comes first.
    pub(super) fn new(rows: &'r dyn Rows, tables: &[Table], (from, end): Span) -> Self {
        let head = |table: &Table| Head {
            table: *table,
            read: VecDeque::new(),
            from: Some(from.clone()),
            chunk: CHUNK_MIN,
        };
        let heads = tables.iter().map(head).collect();
        Self { rows, end, heads }
    }

    /// The next row.
    pub(super) fn next(&mut self) -> Result<Option<MergedRow>, RowsError> {
        for head in &mut self.heads {
            head.fill(self.rows, self.end.as_ref())?;
        }
        let first = self
            .heads
            .iter_mut()
            .filter(|head| !head.read.is_empty())
            .min_by(|a, b| a.read[0].0.cmp(&b.read[0].0));
        let met = first.and_then(|head| {
            let (key, value) = head.read.pop_front()?;
            let table = head.table;
            Some(MergedRow { table, key, value })
        });
        Ok(met)
    }

    /// Skips all rows before `to`.
    pub(super) fn skip_to(&mut self, to: &[u8]) {
        for head in &mut self.heads {
            while head
                .read
                .pop_front_if(|(key, _)| key.as_slice() < to)
                .is_some()
            {}
            if head.read.is_empty()
                && let Some(from) = &mut head.from
                && from.as_slice() < to
            {
                *from = to.to_vec();
                head.chunk = CHUNK_MIN;
            }
        }
    }
}

impl Head {
    fn fill(&mut self, rows: &dyn Rows, end: Option<&Vec<u8>>) -> Result<(), RowsError> {
        if !self.read.is_empty() {
            return Ok(());
        }
        let Some(from) = self.from.take() else {
            return Ok(());
        };
        let (read, chunk) = (&mut self.read, self.chunk);
        typed::survey(
            rows,
            self.table,
            &(from, end.cloned()),
            &mut |key, value| {
                read.push_back((key.to_vec(), value.map(<[u8]>::to_vec)));
                Ok(typed::go_on_while(read.len() < chunk))
            },
        )?;
        if read.len() == chunk {
            self.from = read.back().map(|(key, _)| [key.as_slice(), &[0]].concat());
        }
        self.chunk = CHUNK_MAX.min(chunk * 2);
        Ok(())
    }
}
