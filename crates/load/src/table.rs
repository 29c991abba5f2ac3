//! The tables that benchmarks print.

use comfy_table::{CellAlignment, Table, presets};

/// Formats a table: the first two columns are left-aligned text, the others right-aligned numbers.
pub fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(headings);
    table.add_rows(rows);
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if index >= 2 {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    format!("{}\n", table.trim_fmt())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_as_wide_as_its_cells() {
        let rows = [
            vec!["4+2".to_owned(), "scalar".to_owned(), "1.5".to_owned()],
            vec!["100+8".to_owned(), "avx2".to_owned(), "12.25".to_owned()],
        ];
        assert_eq!(
            table(&["profile", "kernel", "encode"], &rows),
            "profile  kernel  encode\n4+2      scalar     1.5\n100+8    avx2     12.25\n"
        );
    }
}
