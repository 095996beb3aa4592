//! Results on standard output: text for the terminal, JSON for scripts.
//!
//! Both formats follow etcdctl, so existing scripts and habits keep working.

use std::io::{self, Write as _};

use folkmoot_server::config::{Config, LogFormat, LogLevel};
use serde_json::Value;

use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::output::fields::Fields;

pub mod fields;
pub mod json;
pub mod list;
pub mod plain;
pub mod table;

/// Most names that explain an empty result.
const NAMES_MAX: usize = 50;

/// Output format, `--write-out`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum Format {
    // Text.
    #[default]
    Simple,
    // One JSON document per result.
    Json,
    // One line per field for etcd API responses. Other results print as with `Simple`.
    Fields,
    // A table for results with columns, such as members; everything else as `Simple`.
    Table,
}

/// Prints a line to standard error.
pub fn note(text: &str) {
    // Ignore write errors: if stderr is closed, there is nowhere to report them.
    let _ = writeln!(io::stderr(), "{text}");
}

/// Prints `fact` about an empty result to standard error, followed by `kind=` and the names that do exist. If `names`
/// is an error, as for a user who may not list them, prints only the fact.
pub fn note_empty(fact: &str, kind: &str, names: folkmoot_client::Result<Vec<String>>) {
    let mut names = names.unwrap_or_default();
    if names.is_empty() {
        note(fact);
        return;
    }
    names.truncate(NAMES_MAX);
    note(&list::printable(&format!("{fact}; {kind}={}", names.join(","))));
}

/// Writes the warnings of the library to standard error. It reports outages and failed runs only there.
pub fn log_warnings() -> Result<()> {
    let log = Config { log_level: LogLevel::Warn, log_format: LogFormat::Console, ..Config::default() };
    folkmoot_server::log::init(&log).map_err(Failure::new)
}

/// Prints a prompt to standard error, so that standard output holds only results. etcdctl uses standard output.
pub fn prompt(text: &str) -> io::Result<()> {
    if conventions().prompts_on_stdout {
        io::stdout().write_all(text.as_bytes())?;
        return io::stdout().flush();
    }
    io::stderr().write_all(text.as_bytes())
}

/// Writes results in the selected format.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    format: Format,
    hex: bool,
}

impl Printer {
    /// Returns a printer. With `hex`, the text form of keys and values is hexadecimal.
    pub fn new(format: Format, hex: bool) -> Self {
        Self { format, hex }
    }

    /// Whether the text form of keys and values is hexadecimal.
    pub fn is_hex(self) -> bool {
        self.hex
    }

    pub fn is_json(self) -> bool {
        self.format == Format::Json
    }

    pub fn is_table(self) -> bool {
        self.format == Format::Table
    }

    pub fn is_fields(self) -> bool {
        self.format == Format::Fields
    }

    /// Writes a response with columns: separated by commas, or as a table with titles.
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

    /// Writes one result in the selected format, calling only the closure for that format. Flushes, so that the reader
    /// of a pipe receives the result at once.
    pub fn print(self, plain: impl FnOnce() -> Vec<u8>, json: impl FnOnce() -> Value) -> Result<()> {
        let mut text = match self.format {
            Format::Simple | Format::Table | Format::Fields => plain(),
            Format::Json => json().to_string().into_bytes(),
        };
        if self.is_json() {
            text.push(b'\n');
        }

        let mut out = io::stdout().lock();
        out.write_all(&text)?;
        Ok(out.flush()?)
    }
}
