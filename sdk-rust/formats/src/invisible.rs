//! Finds invisible characters where an author meant a space or nothing, as in YAML that was copied from a web page.
//!
//! Only publishers check this, so that readers still open whatever is stored.

use crate::error::{Error, ErrorKind, Result};
use crate::item::{self, Reading};
use crate::slots::ItemText;

/// Within ASCII, quotes or escapes show what the author means.
fn is_invisible(character: char) -> bool {
    !character.is_ascii() && folkmoot_text::is_invisible(character)
}

/// Returns the offset of an invisible character at the start or the end of `text`.
fn at_edge(text: &str) -> Option<usize> {
    let edges = [text.char_indices().next(), text.char_indices().next_back()];
    edges.into_iter().flatten().find(|(_, edge)| is_invisible(*edge)).map(|(at, _)| at)
}

/// Returns the offset of an invisible character that has kept YAML from seeing a key or a list.
fn after_indicator(text: &str) -> Option<usize> {
    let after_dash = text.starts_with('-').then_some(1);
    let after_colons = text.match_indices(':').map(|(at, _)| at + 1);
    after_dash.into_iter().chain(after_colons).find(|at| text[*at..].starts_with(is_invisible))
}

/// Names the character at the offset `at`, and its line.
fn describe(text: &str, at: usize, place: &str) -> String {
    let code = text[at..].chars().next().map_or(0, u32::from);
    let name = if code == 0xa0 { "a no-break space" } else { "an invisible character" };
    format!("{name}, U+{code:04X}, is {place} line={}", text[..at].split('\n').count())
}

/// Fails if a key, or a value without quotes, begins or ends with an invisible character.
pub fn check(path: &str, bytes: &[u8]) -> Result<()> {
    let suffix = item::suffix(path);
    let Ok(whole) = str::from_utf8(bytes) else { return Ok(()) };
    if suffix == "env" && whole.split("\r\n").any(|line| line.contains('\r')) {
        let why =
            format!("a line ends with a carriage return alone, save the file with LF or CRLF path={path:?}");
        return Err(Error::new(ErrorKind::InvalidConfig, why));
    }
    if bytes.is_ascii() || suffix == "txt" {
        return Ok(());
    }

    let documents = match (item::parse(path, bytes, Reading::Written), whole.trim_start_matches('\u{feff}')) {
        (Ok(item), _) => item.documents,
        (Err(error), text) => {
            let Some(at) = text.find(is_invisible) else { return Ok(()) };
            let why =
                format!("{}; the cause may be that {}", error.message(), describe(text, at, "in the file"));
            return Err(Error::new(ErrorKind::InvalidConfig, why));
        }
    };
    let Some(ItemText { text, slots, .. }) = ItemText::new(path, bytes) else { return Ok(()) };
    let refuse = |at, place| {
        Err(Error::new(ErrorKind::InvalidConfig, format!("{} path={path:?}", describe(text, at, place))))
    };

    let mut pending = Vec::from_iter(documents.iter().map(|document| &document.value));
    while let Some(value) = pending.pop() {
        pending.extend(value.as_array().into_iter().flatten());
        pending.extend(value.as_object().into_iter().flat_map(|map| map.values()));
        for key in value.as_object().into_iter().flat_map(|map| map.keys()) {
            // A key that isn't in the text was written with escapes.
            if let Some((edge, start)) = at_edge(key).and_then(|edge| Some((edge, text.find(key)?))) {
                return refuse(start + edge, "at the edge of a key, replace it by a space or remove it");
            }
        }
    }

    let is_yaml = matches!(&*suffix, "yaml" | "yml");
    for slot in slots {
        let written = text[slot.span.clone()].trim_ascii_end();
        let is_block = written.starts_with(['|', '>']) || slot.value.text.contains('\n');
        if is_block || written.starts_with(['"', '\'']) {
            continue;
        }
        if let Some(at) = at_edge(written).or_else(|| after_indicator(written).filter(|_| is_yaml)) {
            return refuse(
                slot.span.start + at,
                "where a space may be meant, replace it, or keep it in quotes or a .txt item",
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_carriage_return_alone_does_not_hide_the_variables_after_it() {
        check("a.env", b"# a comment\rA=1\r").unwrap_err();
        check("a.env", b"# a comment\r\nA=1\r\n").unwrap();
    }

    #[test]
    fn an_invisible_character_is_named_unless_it_is_clearly_meant() {
        for (character, code) in [('\u{a0}', "U+00A0"), ('\u{200b}', "U+200B"), ('\u{3000}', "U+3000")] {
            let check =
                |path: &str, text: &str| check(path, text.replace('_', &character.to_string()).as_bytes());
            for (path, text) in [
                ("a.yaml", "db:\n__pool: 20"),
                ("a.yaml", "db:\n  pool:_20"),
                ("a.yaml", "db:\n  host:_a\n  b: 1\n"),
                ("a.toml", "[db]\npool_= 1"),
                ("a.yaml", "db:\n  -_a"),
                ("a.yaml", "a: 1\nb: [false_]"),
                ("a.json", "{\"a\": [\n{\"b_\": 1}]}"),
                ("a.toml", "[db]\n\"_pool\" = 1"),
                ("a.properties", "a=1\n_b=2"),
                ("a.env", "A=1\nB=2_"),
            ] {
                let error = check(path, text).expect_err(text);
                assert!(
                    error.message().contains(code) && error.message().contains("line=2"),
                    "{text}: {error}"
                );
            }

            for (path, text) in [
                ("a.yaml", "a_b: c_d\ne: '_f:_g'\nh: |\n  _i:_j\n"),
                ("a.json", r#"{"\u00a0k": "_", "❤️": 1, " ": 2}"#),
                ("a.txt", "_"),
            ] {
                check(path, text).unwrap();
            }
        }
    }
}
