//! Results on standard output: text for the terminal, JSON for scripts.
//!
//! A list is a table with a header, unless `-w simple` selects bare lines. All other results of etcdctl's commands
//! follow etcdctl, so existing scripts and habits keep working. `command_line::formats` lists the formats of each
//! command.
//!
//! A note never blocks a long-running command.

use std::io::{self, IsTerminal as _, Write as _};

use folkmoot_text::for_terminal;
use serde_json::Value;

use crate::conventions::conventions;
use crate::environment;
use crate::failure::Result;
use crate::output::fields::Fields;
use crate::output::list::Cell;
use crate::output::style::{Styled, Tone};

pub mod fields;
pub mod json;
pub mod list;
pub mod plain;
pub mod stderr;
pub mod style;
pub mod table;

/// Most names that explain an empty result.
const NAMES_MAX: usize = 50;

/// Output format, `--write-out`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Format {
    // Text. A list has one line for each row, and no header.
    Simple,
    // One JSON document per result.
    Json,
    // One line per field, for etcd API responses.
    Fields,
    // A table, for results with columns.
    Table,
}

/// Prints a line to standard error.
pub fn note(text: &str) {
    let line = format!("{}\n", folkmoot_text::redact(text));
    stderr::write(for_terminal(line.as_bytes()).as_bytes());
}

/// Like [`note`], but names the environment, as a line about something missing should.
pub fn note_with_environment(text: &str) {
    note(&environment::named_in(text));
}

/// Prints `fact` about an empty result to standard error, followed by `kind=` and the names that do exist. If `names`
/// is an error, as for a user who may not list them, prints only the fact.
pub fn note_empty(fact: &str, kind: &str, names: folkmoot_client::Result<Vec<String>>) {
    let mut names = names.unwrap_or_default();
    if names.is_empty() {
        note_with_environment(fact);
        return;
    }
    names.truncate(NAMES_MAX);
    note_with_environment(&list::printable(&format!("{fact}; {kind}={}", names.join(","))));
}

/// Writes the warnings of the library to standard error. It reports outages and failed runs only there.
pub fn log_warnings() {
    folkmoot_server::log::init_warnings(stderr::write);
}

/// Prints a prompt to standard error, so that standard output holds only results. etcdctl uses standard output.
pub fn prompt(text: &str) -> io::Result<()> {
    let text = folkmoot_text::redact(text);
    if conventions().prompts_on_stdout {
        io::stdout().write_all(text.as_bytes())?;
        return io::stdout().flush();
    }
    io::stderr().write_all(text.as_bytes())
}

/// Asks the person at the terminal. Anything but yes means no.
pub fn agrees(question: &str) -> io::Result<bool> {
    prompt(&format!("{question} [y/N] "))?;
    Ok(matches!(crate::input::line()?.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Writes results in the selected format.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    /// `None` selects a table for a list, and text for any other result.
    format: Option<Format>,
    hex: bool,
}

impl Printer {
    /// Returns a printer. With `hex`, the text form of keys and values is hexadecimal.
    pub fn new(format: Option<Format>, hex: bool) -> Self {
        Self { format, hex }
    }

    /// Whether the text form of keys and values is hexadecimal.
    pub fn is_hex(self) -> bool {
        self.hex
    }

    pub fn is_json(self) -> bool {
        self.format == Some(Format::Json)
    }

    pub fn is_table(self) -> bool {
        self.format == Some(Format::Table)
    }

    pub fn is_fields(self) -> bool {
        self.format == Some(Format::Fields)
    }

    /// Returns rows as text: a table with a header, or with `-w simple` lines whose cells are separated by commas.
    pub fn table<const N: usize>(
        self,
        titles: [&str; N],
        rows: impl IntoIterator<Item = [impl Into<Cell>; N]>,
    ) -> Styled {
        if self.format != Some(Format::Simple) {
            return list::draw(titles, rows, style::terminal_width());
        }
        let mut lines = Styled::default();
        for row in rows {
            lines.push_line(Tone::Plain, &list::printable(&row.map(|cell| cell.into().text).join(", ")));
        }
        lines
    }

    /// As [`Printer::table`], without colours.
    pub fn draw<const N: usize>(
        self,
        titles: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Vec<u8> {
        self.table(titles, rows).into_plain()
    }

    /// Writes a list of one of Folkmoot's own commands. The caller explains an empty one.
    pub fn print_list<const N: usize>(
        self,
        titles: [&str; N],
        rows: impl IntoIterator<Item = [impl Into<Cell>; N]>,
        json: impl FnOnce() -> Value,
    ) -> Result<()> {
        self.print_styled(|| self.table(titles, rows), json)
    }

    /// Like [`Printer::print`], with colours on a terminal.
    pub fn print_styled(self, text: impl FnOnce() -> Styled, json: impl FnOnce() -> Value) -> Result<()> {
        if self.is_json() { self.print(Vec::new, json) } else { write_styled(text()) }
    }

    /// Whether a list that etcdctl also has is written with [`Printer::print_table`], instead of in a format of
    /// etcdctl.
    pub fn wants_own_table(self) -> bool {
        !conventions().has_etcd_lists && matches!(self.format, None | Some(Format::Table))
    }

    /// Writes a table, or `if_empty` to standard error.
    pub fn print_table<const N: usize>(
        self,
        titles: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
        if_empty: &str,
    ) -> Result<()> {
        let table = list::draw(titles, rows, style::terminal_width());
        if table.is_empty() {
            note(if_empty);
        }
        write_styled(table)
    }

    /// Writes a response with columns as etcdctl does: separated by commas, or as a table in a frame.
    pub fn print_rows(
        self,
        titles: &[&str],
        rows: impl FnOnce() -> Vec<Vec<String>>,
        fields: impl FnOnce() -> Fields,
        json: impl FnOnce() -> Value,
    ) -> Result<()> {
        let text = || match self.is_table() {
            true => table::draw(titles, &rows()),
            false => plain::lines(rows().iter().map(|cells| cells.join(", "))),
        };
        self.print_response(text, fields, json)
    }

    /// Like [`Printer::print`], but for etcd API responses, which also support the `fields` format.
    pub fn print_response(
        self,
        plain: impl FnOnce() -> Vec<u8>,
        fields: impl FnOnce() -> Fields,
        json: impl FnOnce() -> Value,
    ) -> Result<()> {
        match self.is_fields() {
            true => self.print(|| fields().render(self.hex), json),
            false => self.print(plain, json),
        }
    }

    /// Writes the confirmation of an offline command. etcdutl only logs it, and leaves standard output empty.
    pub fn confirm(self, plain: impl FnOnce() -> Vec<u8>, json: impl FnOnce() -> Value) -> Result<()> {
        if !conventions().confirms_on_stderr {
            return self.print(plain, json);
        }
        note(String::from_utf8_lossy(&plain()).trim_end());
        Ok(())
    }

    /// Writes one result in the selected format, calling only the closure for that format.
    pub fn print(self, plain: impl FnOnce() -> Vec<u8>, json: impl FnOnce() -> Value) -> Result<()> {
        let text = if self.is_json() { plain::lines([json().to_string()]) } else { plain() };
        write(&text)
    }
}

fn write_styled(text: Styled) -> Result<()> {
    if !style::has_colours() {
        return write(&text.into_plain());
    }
    let mut out = io::stdout().lock();
    out.write_all(text.coloured().as_bytes())?;
    Ok(out.flush()?)
}

/// Writes to standard output. Flushes, so that the reader of a pipe receives the result at once.
///
/// A pipe or a file gets each byte as it is. A terminal gets no control characters, which any client could have stored.
pub fn write(text: &[u8]) -> Result<()> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        out.write_all(for_terminal(text).as_bytes())?;
    } else {
        out.write_all(text)?;
    }
    Ok(out.flush()?)
}
