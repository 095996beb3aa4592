//! Tables in etcdctl's layout, for the names of etcd's tools.

// Each rule of the frame has a left end, a joint between columns, and a right end.
const TOP: [&str; 3] = ["┌", "┬", "┐"];
const MIDDLE: [&str; 3] = ["├", "┼", "┤"];
const BOTTOM: [&str; 3] = ["└", "┴", "┘"];
/// A cell has a blank on each side.
const PADDING: usize = 2;

/// Draws a table; each row has one cell per title.
pub fn draw(titles: &[&str], rows: &[Vec<String>]) -> Vec<u8> {
    let widths = column_widths(titles, rows);
    let strokes: Vec<_> = widths.iter().map(|width| "─".repeat(width + PADDING)).collect();
    let rule = |[left, joint, right]: [&str; 3]| format!("{left}{}{right}\n", strokes.join(joint));
    let line = |cells: Vec<String>| format!("│ {} │\n", cells.join(" │ "));

    let mut text = rule(TOP);
    text += &line(titles.iter().zip(&widths).map(|(title, width)| format!("{title:^width$}")).collect());
    if !rows.is_empty() {
        text += &rule(MIDDLE);
    }
    for row in rows {
        text += &line(row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}")).collect());
    }
    text += &rule(BOTTOM);
    text.into_bytes()
}

/// Returns the number of characters in the widest cell or title of each column.
fn column_widths(titles: &[&str], rows: &[Vec<String>]) -> Vec<usize> {
    let mut widths: Vec<usize> = titles.iter().map(|title| title.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    widths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_as_wide_as_its_widest_cells() {
        let rows = [vec!["127.0.0.1:2379".to_owned(), "7".to_owned()], vec!["é".to_owned(), String::new()]];
        let wanted = "\
┌────────────────┬──────┐
│    ENDPOINT    │ HASH │
├────────────────┼──────┤
│ 127.0.0.1:2379 │    7 │
│              é │      │
└────────────────┴──────┘
";
        assert_eq!(String::from_utf8(draw(&["ENDPOINT", "HASH"], &rows)).as_deref(), Ok(wanted));
    }
}
