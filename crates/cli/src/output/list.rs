//! Folkmoot's tables: a header and aligned columns without a frame.

pub use folkmoot_diagnosis::text::printable;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::plain;

/// A longer cell does not widen its column further.
const COLUMN_WIDTH_MAX: usize = 80;
/// Characters that [`short`] keeps.
const SHORT_CHARS: usize = 60;

/// Aligns the rows below their titles; draws nothing without rows. An empty cell becomes `-`.
pub(super) fn draw<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Vec<u8> {
    let rows: Vec<_> = rows.into_iter().collect();
    if rows.is_empty() {
        return Vec::new();
    }

    let cell = |text: String| if text.is_empty() { "-".to_owned() } else { printable(&text) };
    let heading = titles.map(str::to_owned);
    let rows: Vec<_> = std::iter::once(heading).chain(rows).map(|row| row.map(cell)).collect();

    let widths: [usize; N] = std::array::from_fn(|column| {
        let widest = rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        widest.min(COLUMN_WIDTH_MAX)
    });
    let line = |row: &[String; N]| {
        let padded: String = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  ")).collect();
        padded.trim_end().to_owned()
    };
    plain::lines(rows.iter().map(line))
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
    #[test]
    fn a_cell_stays_on_its_line() {
        let table = super::draw(["A", "B"], [["x\n\x1b".to_owned(), String::new()]]);
        assert_eq!(table, b"A          B\nx\\n\\u{1b}  -\n");
    }
}
