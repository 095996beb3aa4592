//! Tables of Folkmoot's own commands: aligned columns without a frame.

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::plain;

/// Aligns the rows below their titles; draws nothing without rows. An empty cell becomes `-`.
pub fn draw<const N: usize>(titles: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> Vec<u8> {
    let cell = |text: String| if text.is_empty() { "-".to_owned() } else { printable(&text) };
    let rows: Vec<_> = [titles.map(str::to_owned)].into_iter().chain(rows).map(|row| row.map(cell)).collect();
    let widths: [usize; N] =
        std::array::from_fn(|at| rows.iter().map(|row| row[at].chars().count().min(80)).max().unwrap_or(0));
    let line = |row: &[String; N]| {
        row.iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}  "))
            .collect::<String>()
            .trim_end()
            .to_owned()
    };
    if rows.len() == 1 { Vec::new() } else { plain::lines(rows.iter().map(line)) }
}

/// Escapes control characters, with which another client could forge a row or steer the terminal.
pub fn printable(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() && c != '\t' { c.escape_default().to_string() } else { c.into() })
        .collect()
}

/// Cuts a text after 60 characters.
pub fn short(text: &str) -> String {
    text.char_indices().nth(60).map_or_else(|| text.to_owned(), |(end, _)| format!("{}...", &text[..end]))
}

/// Formats milliseconds since 1970 as a local time that `get --at` accepts.
pub fn time(time_ms: Option<i64>) -> String {
    let time = time_ms.and_then(|time| Timestamp::from_millisecond(time).ok());
    time.map(|time| time.to_zoned_datetime(TimeZone::system()).strftime("%F %T%.3f").to_string())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_cell_stays_on_its_line() {
        let table = super::draw(["A", "B"], [["x\n\x1b".to_owned(), String::new()]]);
        assert_eq!(table, b"A          B\nx\\n\\u{1b}  -\n");
    }
}
