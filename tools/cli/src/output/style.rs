//! Colours. They're kept apart from the text, so that no stored text can bring its own.

use std::io::{self, IsTerminal as _};

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use folkmoot_text::for_terminal;

/// What a piece of text means to the reader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    #[default]
    Plain,
    Heading,
    /// Healthy, or added.
    Good,
    Warning,
    /// Failed, or removed.
    Bad,
}

impl Tone {
    fn style(self) -> Style {
        match self {
            Self::Plain => Style::new(),
            Self::Heading => Style::new().bold(),
            Self::Good => AnsiColor::Green.on_default(),
            Self::Warning => AnsiColor::Yellow.on_default(),
            Self::Bad => AnsiColor::Red.on_default(),
        }
    }

    /// Returns this tone if `applies`, and otherwise the plain one.
    pub fn when(self, applies: bool) -> Self {
        if applies { self } else { Self::Plain }
    }
}

/// A text whose pieces have tones.
#[derive(Debug, Default)]
pub struct Styled(Vec<(Tone, String)>);

impl Styled {
    pub fn push(&mut self, tone: Tone, text: &str) {
        match self.0.last_mut() {
            Some((last, piece)) if *last == tone => piece.push_str(text),
            _ if text.is_empty() => {}
            _ => self.0.push((tone, text.to_owned())),
        }
    }

    pub fn push_line(&mut self, tone: Tone, text: &str) {
        self.push(tone, text);
        self.push(Tone::Plain, "\n");
    }

    /// Adds another text after an empty line, unless it's empty.
    pub fn push_section(&mut self, section: Self) {
        if !self.is_empty() && !section.is_empty() {
            self.push(Tone::Plain, "\n");
        }
        self.append(section);
    }

    pub fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn into_plain(self) -> Vec<u8> {
        self.0.into_iter().flat_map(|(_, piece)| piece.into_bytes()).collect()
    }

    /// Returns the text with the escape sequences of its tones, and no others.
    pub(super) fn coloured(&self) -> String {
        let colour = |(tone, piece): &(Tone, String)| {
            let style = tone.style();
            format!("{style}{}{style:#}", for_terminal(piece.as_bytes()))
        };
        self.0.iter().map(colour).collect()
    }
}

/// Returns whether standard output is a terminal that wants colours, according to `NO_COLOR` and `TERM`.
pub(super) fn has_colours() -> bool {
    io::stdout().is_terminal() && AutoStream::choice(&io::stdout()) != ColorChoice::Never
}

/// Returns the number of columns, if standard output is a terminal.
pub(super) fn terminal_width() -> Option<usize> {
    terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| width.0.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tone_produces_an_escape_sequence() {
        let mut text = Styled::default();
        text.push_line(Tone::Bad, "\x1b[2J");
        assert_eq!(text.coloured(), "\x1b[31m\\u001b[2J\x1b[0m\n");
    }
}
