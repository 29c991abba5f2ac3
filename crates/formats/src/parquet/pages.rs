//! Leaves out data pages without values.
//!
//! Arrow's C++ writer can emit such a page in the middle of a chunk, and the parquet crate takes
//! it for the end of the column.

use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::Result;

pub(super) struct FilledPages<R>(pub(super) R);

impl<R: PageReader> PageReader for FilledPages<R> {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        loop {
            match self.0.get_next_page()? {
                Some(page) if page.is_data_page() && page.num_values() == 0 => {}
                other => return Ok(other),
            }
        }
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        loop {
            match self.0.peek_next_page()? {
                Some(page) if page.num_levels == Some(0) => self.0.skip_next_page()?,
                other => return Ok(other),
            }
        }
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.get_next_page().map(drop)
    }
}

impl<R: PageReader> Iterator for FilledPages<R> {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}
