//! Tables of text.

use comfy_table::{ContentArrangement, Table, presets};

use super::printable;

/// Formats rows as left-aligned columns, two spaces apart, without borders. Control characters are
/// escaped. On a terminal, the table fits its width.
pub fn table(rows: &[Vec<String>]) -> String {
    // The harness of unit tests may run on a terminal.
    let size = console::Term::stdout()
        .size_checked()
        .filter(|_| !cfg!(test));
    table_within(rows, size.map(|(_, width)| width))
}

/// Columns that do not fit continue in further tables, each of which repeats the first column.
fn table_within(rows: &[Vec<String>], width: Option<u16>) -> String {
    let part = |columns: &[usize]| {
        let cells = |row: &Vec<String>| {
            let cells = columns.iter().filter_map(|column| row.get(*column));
            Vec::from_iter(cells.map(|cell| printable(cell)))
        };
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .add_rows(rows.iter().map(cells));
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        table
    };
    let text = |mut table: Table| {
        if let Some(width) = width {
            let table = table.set_width(width);
            table.set_content_arrangement(ContentArrangement::Dynamic);
        }
        String::from_iter(table.lines().map(|line| format!("{}\n", line.trim_end())))
    };
    let all = Vec::from_iter(0..rows.iter().map(Vec::len).max().unwrap_or(0));
    let whole = part(&all);
    let Some(room) = width.map(usize::from) else {
        return text(whole);
    };
    let widths = whole.column_max_content_widths();
    let needs = |columns: &[usize]| -> usize {
        columns.iter().map(|it| usize::from(widths[*it]) + 2).sum()
    };
    let mut parts = vec![vec![0]];
    for column in all.into_iter().skip(1) {
        match parts.last_mut() {
            Some(last) if last.len() == 1 || needs(last) + needs(&[column]) <= room => {
                last.push(column);
            }
            _ => parts.push(vec![0, column]),
        }
    }
    Vec::from_iter(parts.iter().map(|columns| text(part(columns)))).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_cannot_control_the_terminal_or_add_a_row() {
        let row = vec!["a\u{1b}[2J\nb\u{202e}".to_owned(), "it's".to_owned()];
        assert_eq!(table(&[row]), "a\\u{1b}[2J\\nb\\u{202e}  it's\n");
    }

    #[test]
    fn columns_line_up_and_lines_end_without_blanks() {
        let row = |cells: [&str; 2]| cells.map(str::to_owned).to_vec();
        assert_eq!(
            table(&[row(["A", "LONG"]), row(["word", "x"])]),
            "A     LONG\nword  x\n"
        );
        assert_eq!(table(&[row(["é", ""]), row(["ab", "x"])]), "é\nab  x\n");
    }

    #[test]
    fn a_table_fits_any_terminal_and_keeps_every_cell() {
        let row = |name: char| Vec::from_iter((0..19).map(|it| format!("{name}{it:02}-cell")));
        let mut rows = [row('a'), row('b')];
        rows[1][7] = "a long text ".repeat(20);
        for width in [40, 80, 132] {
            let text = table_within(&rows, Some(width));
            assert!(
                text.lines().all(|line| line.len() <= width.into()),
                "{text}"
            );
            assert!(rows[0].iter().all(|cell| text.contains(cell)), "{text}");
            assert_eq!(text.matches("long").count(), 20);
        }
    }
}
