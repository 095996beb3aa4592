//! Parses transactions in etcdctl's text format.
//!
//! The text has three lists, each ended by an empty line: the conditions, the operations to run if they all hold, and
//! the operations to run otherwise.
//!
//! ```text
//! mod("config/version") = "41"
//!
//! put config/version 42
//! put config/text "new text"
//!
//! get config/version
//!
//! ```
//!
//! The empty line after the third list is optional. The first two are required, so that a truncated transaction never
//! runs.

use clap::Parser;
use folkmoot_client::{Compare, Is, Keys, Op, Txn};

use crate::commands::kv::{DelArgs, GetArgs, PutArgs};
use crate::failure::{Failure, Result};
use crate::{command_line, words};

/// One line of an operation list, parsed like the `get`, `put` or `del` command with its flags.
#[derive(Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
enum Operation {
    Get(GetArgs),
    Put(PutArgs),
    Del(DelArgs),
}

/// Parses a transaction. Also returns the keys of environments that it could delete without consent.
///
/// # Errors
/// Returns a usage error that names the invalid line.
pub fn parse(text: &[u8]) -> Result<(Txn, Vec<Keys>)> {
    let mut lines = text.split_inclusive(|&byte| byte == b'\n').zip(1..).map(Line::new);
    let conditions = take_list(&mut lines).terminated("conditions")?;
    let success = take_list(&mut lines).terminated("success requests")?;
    let failure = take_list(&mut lines).lines;
    if let Some(line) = lines.find(|line| !line.text.is_empty()) {
        return Err(Failure::usage(format!("unexpected text after the third list; line={}", line.number)));
    }

    let mut txn = Txn::new();
    for line in conditions {
        txn = txn.when(line.parse(compare)?);
    }

    let mut unconfirmed = Vec::new();
    let mut request = |line: Line<'_>| -> Result<Op> {
        let (op, keys) = line.parse(operation)?;
        unconfirmed.extend(keys);
        Ok(op)
    };
    for line in success {
        txn = txn.and_then(request(line)?);
    }
    for line in failure {
        txn = txn.or_else(request(line)?);
    }
    Ok((txn, unconfirmed))
}

/// A line without the whitespace around it.
struct Line<'a> {
    text: &'a [u8],
    /// Counted from 1.
    number: usize,
}

impl<'a> Line<'a> {
    fn new((text, number): (&'a [u8], usize)) -> Self {
        Self { text: text.trim_ascii(), number }
    }

    fn parse<T>(&self, read: impl Fn(&[u8]) -> std::result::Result<T, String>) -> Result<T> {
        read(self.text).map_err(|reason| Failure::usage(format!("{reason}; line={}", self.number)))
    }
}

struct List<'a> {
    lines: Vec<Line<'a>>,
    /// Whether an empty line has ended the list, instead of the end of the text.
    is_terminated: bool,
}

impl<'a> List<'a> {
    /// Returns the lines, if an empty line has ended them. `name` is for the error.
    fn terminated(self, name: &str) -> Result<Vec<Line<'a>>> {
        if !self.is_terminated {
            return Err(Failure::usage(format!(
                "transaction ends within its {name}: end each list with an empty line"
            )));
        }
        Ok(self.lines)
    }
}

/// Takes the lines up to the next empty line, which it consumes too.
fn take_list<'a>(remaining: &mut impl Iterator<Item = Line<'a>>) -> List<'a> {
    let mut lines = Vec::new();
    for line in remaining {
        if line.text.is_empty() {
            return List { lines, is_terminated: true };
        }
        lines.push(line);
    }
    List { lines, is_terminated: false }
}

/// Parses a condition such as `mod("key") > "0"`.
fn compare(line: &[u8]) -> std::result::Result<Compare, String> {
    let malformed = |reason: &str| format!("malformed comparison: {}: {reason}", line.escape_ascii());

    let (target, rest) = split_at_byte(line, b'(').ok_or_else(|| malformed("no key in parentheses"))?;
    let (key, rest) = words::quoted(rest.trim_ascii_start())
        .map_err(malformed)?
        .ok_or_else(|| malformed("the key is not in double quotes"))?;
    let rest = rest
        .trim_ascii_start()
        .strip_prefix(b")")
        .ok_or_else(|| malformed("no closing parenthesis after the key"))?
        .trim_ascii_start();

    let (is, rest) = operator(rest).ok_or_else(|| malformed("the operator is none of = != < >"))?;
    let (given, rest) = words::quoted(rest.trim_ascii_start())
        .map_err(malformed)?
        .ok_or_else(|| malformed("the value is not in double quotes"))?;
    if !rest.trim_ascii().is_empty() {
        return Err(malformed("unexpected text after the value"));
    }

    let number = |radix| {
        std::str::from_utf8(&given)
            .ok()
            .and_then(|text| i64::from_str_radix(text, radix).ok())
            .ok_or_else(|| malformed("the value is not a number"))
    };
    let decimal = || number(10);
    let hexadecimal = || number(16);

    let key = &key[..];
    Ok(match target.trim_ascii() {
        b"ver" | b"version" => Compare::version(key, is, decimal()?),
        b"c" | b"create" => Compare::create_revision(key, is, decimal()?),
        b"m" | b"mod" => Compare::mod_revision(key, is, decimal()?),
        b"val" | b"value" => Compare::value(key, is, &given),
        // Parse lease ids as hexadecimal, because the other commands print them that way.
        b"lease" => Compare::lease(key, is, hexadecimal()?),
        _ => return Err(malformed("only version, create, mod, value and lease can be compared")),
    })
}

/// Returns the comparison operator at the beginning of `text`, and the text after it.
fn operator(text: &[u8]) -> Option<(Is, &[u8])> {
    const SIGNS: [(&[u8], Is); 4] =
        [(b"!=", Is::NotEqual), (b"=", Is::Equal), (b"<", Is::Less), (b">", Is::Greater)];
    SIGNS.iter().find_map(|(sign, is)| Some((*is, text.strip_prefix(*sign)?)))
}

fn split_at_byte(text: &[u8], byte: u8) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|&other| other == byte)?;
    Some((&text[..at], &text[at + 1..]))
}

/// Parses an operation such as `put key "a value" --lease=1f`. Also returns [`DelArgs::unconfirmed`].
fn operation(line: &[u8]) -> std::result::Result<(Op, Option<Keys>), String> {
    let invalid = |reason: &str| format!("invalid request: {}: {reason}", line.escape_ascii());
    let op = match command_line::parse_input(line).map_err(|reason| invalid(&reason))? {
        Operation::Get(args) => args.request().map(|get| (Op::Get(get), None)),
        Operation::Del(args) => args.request().map(|delete| (Op::Delete(delete), args.unconfirmed())),
        Operation::Put(args) => {
            args.request(|| Err(Failure::usage("put requires a value"))).map(|put| (Op::Put(put), None))
        }
    };
    op.map_err(|failure| invalid(failure.message()))
}

#[cfg(test)]
mod tests;
