//! Folkmoot's tables: a header and aligned columns without a frame.

use std::borrow::Cow;

pub use folkmoot_diagnosis::text::printable;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::style::{Styled, Tone};

/// A longer cell does not widen its column further, unless the width of the screen is known.
const COLUMN_WIDTH_MAX: usize = 80;
/// A narrower column of wrapped text is hard to read.
const WRAPPED_WIDTH_MIN: usize = 24;
const GAP: &str = "  ";
/// Characters that [`short`] keeps.
const SHORT_CHARS: usize = 60;

/// One cell of a table.
#[derive(Clone, Debug, Default)]
pub struct Cell {
    pub text: String,
    pub tone: Tone,
    /// Whether it stays on one line, because people copy it.
    pub is_whole: bool,
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self { text, ..Self::default() }
    }
}

impl Cell {
    fn width(&self) -> usize {
        self.text.chars().count()
    }

    /// Returns the width below which it isn't wrapped. No word is ever broken.
    fn width_min(&self) -> usize {
        let longest_word = self.text.split(' ').map(|word| word.chars().count()).max().unwrap_or(0);
        if self.is_whole { self.width() } else { longest_word.max(WRAPPED_WIDTH_MIN).min(self.width()) }
    }

    fn lines(&self, width: usize) -> Vec<Cow<'_, str>> {
        if self.is_whole || self.width() <= width {
            return vec![self.text.as_str().into()];
        }
        let options = textwrap::Options::new(width).break_words(false);
        textwrap::wrap(&self.text, options.word_splitter(textwrap::WordSplitter::NoHyphenation))
    }
}

/// Turns a row into cells, of which those in some columns have a tone.
pub fn toned<const N: usize>(row: [String; N], tones: &[(usize, Tone)]) -> [Cell; N] {
    let mut cells = row.map(Cell::from);
    for &(column, tone) in tones {
        cells[column].tone = tone;
    }
    cells
}

/// Aligns the rows below their titles; draws nothing without rows. An empty cell becomes `-`.
///
/// A table that is wider than the screen first loses its empty columns, and then wraps its longest cells. If that isn't
/// enough, each row becomes a block with a line for each cell.
pub(super) fn draw<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [impl Into<Cell>; N]>,
    screen_width: Option<usize>,
) -> Styled {
    let heading = titles.map(|title| Cell { text: title.to_owned(), tone: Tone::Heading, is_whole: true });
    let escape = |cell: Cell| Cell { text: printable(&cell.text), ..cell };
    let rows = rows.into_iter().map(|row| row.map(Into::into).map(escape));
    let rows: Vec<_> = std::iter::once(heading).chain(rows).collect();
    if rows.len() == 1 {
        return Styled::default();
    }

    let widest =
        |at: usize, width: fn(&Cell) -> usize| rows.iter().map(|row| width(&row[at])).max().unwrap_or(0);
    let column =
        |at: usize| Column { at, width: widest(at, Cell::width), width_min: widest(at, Cell::width_min) };
    let mut columns: Vec<_> = (0..N).map(column).collect();
    let Some(screen_width) = screen_width else {
        columns.iter_mut().for_each(|column| column.width = column.width.min(COLUMN_WIDTH_MAX));
        return as_table(&rows, &columns, |cell, _| vec![cell.text.as_str().into()]);
    };

    if total_width(&columns) > screen_width {
        columns.retain(|column| rows[1..].iter().any(|row| !row[column.at].text.is_empty()));
    }
    for column in &mut columns {
        column.width = column.width.min(screen_width).max(column.width_min);
    }
    while total_width(&columns) > screen_width {
        let shrinkable = columns.iter_mut().filter(|column| column.width > column.width_min);
        let Some(widest) = shrinkable.max_by_key(|column| column.width) else {
            return as_blocks(&rows, screen_width);
        };
        widest.width -= 1;
    }
    as_table(&rows, &columns, Cell::lines)
}

struct Column {
    /// The position of its cells in each row.
    at: usize,
    width: usize,
    width_min: usize,
}

fn total_width(columns: &[Column]) -> usize {
    columns.iter().map(|column| column.width + GAP.len()).sum::<usize>().saturating_sub(GAP.len())
}

fn as_table<const N: usize>(
    rows: &[[Cell; N]],
    columns: &[Column],
    lines_of: fn(&Cell, usize) -> Vec<Cow<'_, str>>,
) -> Styled {
    let mut table = Styled::default();
    for row in rows {
        let lines = |column: &Column| match &row[column.at] {
            cell if cell.text.is_empty() => vec!["-".into()],
            cell => lines_of(cell, column.width),
        };
        let cells: Vec<_> = columns.iter().map(lines).collect();

        for number in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
            // Padding is written only before text, so that no line ends in spaces.
            let mut padding = 0;
            for (column, lines) in columns.iter().zip(&cells) {
                let text = lines.get(number).map_or("", |line| line.trim_end());
                if !text.is_empty() {
                    table.push(Tone::Plain, &" ".repeat(std::mem::take(&mut padding)));
                    table.push(row[column.at].tone, text);
                }
                padding += column.width.saturating_sub(text.chars().count()) + GAP.len();
            }
            table.push(Tone::Plain, "\n");
        }
    }
    table
}

/// The first row has the titles.
fn as_blocks<const N: usize>(rows: &[[Cell; N]], screen_width: usize) -> Styled {
    let titles = &rows[0];
    let indent = titles.iter().map(Cell::width).max().unwrap_or(0) + GAP.len();

    let mut blocks = Styled::default();
    for row in &rows[1..] {
        let mut block = Styled::default();
        for (title, cell) in titles.iter().zip(row).filter(|(_, cell)| !cell.text.is_empty()) {
            let mut label = title.text.as_str();
            for line in cell.lines(screen_width.saturating_sub(indent).max(1)) {
                block.push(Tone::Heading, &format!("{:indent$}", std::mem::take(&mut label)));
                block.push_line(cell.tone, &line);
            }
        }
        blocks.push_section(block);
    }
    blocks
}

/// Cuts a long text, and marks the cut.
pub fn short(text: &str) -> String {
    match text.char_indices().nth(SHORT_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Formats milliseconds since 1970 as a local time that `get --at` accepts.
pub fn time(time_ms: Option<i64>) -> String {
    let Some(Ok(time)) = time_ms.map(Timestamp::from_millisecond) else {
        return String::new();
    };
    time.to_zoned_datetime(TimeZone::system()).strftime("%F %T%.3f").to_string()
}

#[cfg(test)]
mod tests {
    use proptest::array::uniform3;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::draw;

    #[test]
    fn a_cell_stays_on_its_line() {
        let table = draw(["A", "B"], [["x\n\x1b".to_owned(), String::new()]], None);
        assert_eq!(table.into_plain(), b"A          B\nx\\n\\u{1b}  -\n");
    }

    proptest! {
        #[test]
        fn a_table_fits_the_screen_and_keeps_every_word(
            rows in vec(uniform3("([a-z]{1,12} ){0,12}[a-z]{0,12}"), 1..4),
            width in 20..160_usize,
        ) {
            let table = draw(["ONE", "TWO", "THREE"], rows.clone(), Some(width));

            let text = String::from_utf8(table.into_plain()).unwrap();
            prop_assert!(text.lines().all(|line| line.len() <= width), "{text}");
            let is_from_a_cell = |word: &&str| word.starts_with(char::is_lowercase);
            let mut shown = Vec::from_iter(text.split_whitespace().filter(is_from_a_cell));
            let mut words = Vec::from_iter(rows.iter().flatten().flat_map(|cell| cell.split_whitespace()));
            shown.sort_unstable();
            words.sort_unstable();
            prop_assert_eq!(shown, words);
        }
    }
}
