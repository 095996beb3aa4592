//! Tables in etcdctl's layout.

use crate::conventions::conventions;

/// The characters of a frame. Each rule has a left end, a joint between columns, and a right end.
struct Frame {
    across: &'static str,
    down: &'static str,
    top: [&'static str; 3],
    middle: [&'static str; 3],
    bottom: [&'static str; 3],
}

const BOXES: Frame =
    Frame {
        across: "─", down: "│", top: ["┌", "┬", "┐"], middle: ["├", "┼", "┤"], bottom: ["└", "┴", "┘"]
    };
const ASCII: Frame = Frame { across: "-", down: "|", top: ["+"; 3], middle: ["+"; 3], bottom: ["+"; 3] };
/// A cell has a blank on each side.
const PADDING: usize = 2;

/// Draws a table; each row has one cell per title.
pub fn draw(titles: &[&str], rows: &[Vec<String>]) -> Vec<u8> {
    let widths = column_widths(titles, rows);
    let Frame { across, down, top, middle, bottom } = if conventions().draws_boxes { BOXES } else { ASCII };
    let strokes: Vec<_> = widths.iter().map(|width| across.repeat(width + PADDING)).collect();
    let rule = |[left, joint, right]: [&str; 3]| format!("{left}{}{right}\n", strokes.join(joint));
    let line = |cells: Vec<String>| format!("{down} {} {down}\n", cells.join(&format!(" {down} ")));

    let mut text = rule(top);
    text += &line(titles.iter().zip(&widths).map(|(title, width)| format!("{title:^width$}")).collect());
    if !rows.is_empty() {
        text += &rule(middle);
    }
    for row in rows {
        text += &line(row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}")).collect());
    }
    text += &rule(bottom);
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
+----------------+------+
|    ENDPOINT    | HASH |
+----------------+------+
| 127.0.0.1:2379 |    7 |
|              é |      |
+----------------+------+
";
        assert_eq!(String::from_utf8(draw(&["ENDPOINT", "HASH"], &rows)).as_deref(), Ok(wanted));
    }
}
