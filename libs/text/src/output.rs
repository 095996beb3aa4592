//! Keeps text from being taken for syntax by a shell or a terminal.

use std::fmt::Write as _;

/// Quotes one word of a command that a person will paste into a shell.
pub fn shell_word(word: &str) -> String {
    // shlex leaves control characters as they are, but no terminal would show or paste them.
    if !word.contains(char::is_control)
        && let Ok(quoted) = shlex::try_quote(word)
    {
        return quoted.into_owned();
    }
    let escape = |byte: u8| match byte {
        b'\'' | b'\\' => format!("\\{}", char::from(byte)),
        b' '..=b'~' => char::from(byte).into(),
        _ => format!("\\{byte:03o}"),
    };
    format!("$'{}'", String::from_iter(word.bytes().map(escape)))
}

/// Escapes the control characters that could steer a terminal, as JSON does. Keeps tabs and line breaks.
pub fn for_terminal(bytes: &[u8]) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for next in String::from_utf8_lossy(bytes).replace("\r\n", "\n").chars() {
        if next.is_control() && !matches!(next, '\t' | '\n') {
            let _ = write!(shown, "\\u{:04x}", u32::from(next));
        } else {
            shown.push(next);
        }
    }
    shown
}

/// Returns whether a character would let two names look the same, or reverse the text around it.
pub fn is_invisible(character: char) -> bool {
    match character {
        // The no-break space, the soft hyphen, the ideographic space, and the byte order mark.
        '\u{a0}' | '\u{ad}' | '\u{3000}' | '\u{feff}' => true,
        // Spaces, joiners, line separators, and controls of the direction.
        '\u{2000}'..='\u{200f}' | '\u{2028}'..='\u{202f}' | '\u{205f}'..='\u{206f}' => true,
        _ => character.is_control(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[cfg(unix)]
        #[test]
        fn a_shell_reads_each_quoted_word_back(words in prop::collection::vec("[ -~\t\n\r\x1b\u{9b}é😀]{0,6}", 1..20)) {
            let line = Vec::from_iter(words.iter().map(|word| shell_word(word))).join(" ");
            prop_assert_eq!(&for_terminal(line.as_bytes()), &line);

            let printed = std::process::Command::new("bash").arg("-c").arg(format!("printf '%s\\0' {line}")).output()?;
            prop_assert_eq!(String::from_utf8(printed.stdout)?, words.join("\0") + "\0");
        }
    }

    #[test]
    fn a_terminal_gets_lines_and_tabs_but_no_other_control_character() {
        assert_eq!(for_terminal("a\t\x1b[2J\r\n\u{9b}é\rb".as_bytes()), "a\t\\u001b[2J\n\\u009bé\\u000db");
    }
}
