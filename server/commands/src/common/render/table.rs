//! The table of `--write-out=table`, as etcdctl and etcdutl draw it.

use super::text::for_terminal;

/// Returns the lines of a table with centered `titles` and right-aligned `rows`. Control characters are
/// escaped, so that no cell can break a line or control a terminal. Each character counts as one column.
pub(crate) fn table<const N: usize>(titles: [&str; N], rows: &[[String; N]]) -> String {
    let escape_cell = |cell: &String| for_terminal(cell.trim().as_bytes(), &[]);
    let rows: Vec<_> = rows.iter().map(|row| row.each_ref().map(escape_cell)).collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.fold(titles[column].len(), usize::max)
    });
    let line = |[left, between, right]: [&str; 3], cell: &dyn Fn(usize, usize) -> String| {
        let cells: Vec<_> = (0..N).map(|column| cell(column, widths[column])).collect();
        format!("{left}{}{right}\n", cells.join(between))
    };
    let rule = |_, width| "─".repeat(width + 2);
    let mut text = line(["┌", "┬", "┐"], &rule);
    text += &line(["│"; 3], &|column, width| format!(" {:^width$} ", titles[column]));
    if !rows.is_empty() {
        text += &line(["├", "┼", "┤"], &rule);
    }
    for row in &rows {
        text += &line(["│"; 3], &|column, width| format!(" {:>width$} ", row[column]));
    }
    text + &line(["└", "┴", "┘"], &rule)
}
