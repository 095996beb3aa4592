//! Regular expressions in the syntax of Go, with a known bound for the work of each search.
//!
//! Rust's syntax gives some of the same texts another meaning, such as `\w`, `\<` and `[a&&b]`. These are rewritten.

use std::cell::RefCell;

use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{Config, WhichCaptures};

use super::literal::is_natural;

/// Memory of all automata of one filter.
const AUTOMATA_BYTES_MAX: usize = 1 << 20;
/// Most classes beyond ASCII in the patterns of one filter that ignore case. Folding the case of one can visit every
/// code point.
const WIDE_CLASSES_MAX: usize = 16;

pub struct Pattern {
    machine: PikeVM,
    cache: RefCell<Cache>,
}

impl Pattern {
    /// Returns the most steps of a search: the machine enters each state at most once for each position.
    pub fn work(&self, text: &str) -> usize {
        self.machine.get_nfa().states().len().saturating_mul(text.len() + 1)
    }

    pub fn is_match(&self, text: &str) -> bool {
        self.machine.is_match(&mut self.cache.borrow_mut(), text)
    }
}

/// Compiles the patterns of one filter, within their common limits.
#[derive(Default)]
pub struct Compiler {
    bytes: usize,
    wide_classes: usize,
}

impl Compiler {
    pub fn compile(&mut self, text: &str) -> Result<Pattern, String> {
        let invalid = "invalid or unsupported regular expression, see docs/reference/agent.md";
        let mut translator = Translator { rest: text, ..Translator::default() };
        translator.translate().ok_or(invalid)?;

        if translator.ignores_case {
            self.wide_classes += translator.wide_classes;
        }
        if self.wide_classes > WIDE_CLASSES_MAX {
            return Err(format!("too many classes beyond ASCII, remove the flag i limit={WIDE_CLASSES_MAX}"));
        }

        let bytes_left = AUTOMATA_BYTES_MAX.saturating_sub(self.bytes);
        let config = Config::new().which_captures(WhichCaptures::Implicit).nfa_size_limit(Some(bytes_left));
        let machine = PikeVM::builder().thompson(config).build(&translator.output);
        let machine = machine.map_err(|error| match error.size_limit() {
            Some(_) => "regular expressions too large, use fewer repetitions",
            None => invalid,
        })?;
        self.bytes += machine.get_nfa().memory_usage();
        Ok(Pattern { cache: machine.create_cache().into(), machine })
    }
}

/// Rewrites Go's syntax as Rust's. Its methods return `None` for an invalid pattern.
#[derive(Default)]
struct Translator<'a> {
    rest: &'a str,
    output: String,
    ignores_case: bool,
    /// An upper bound.
    wide_classes: usize,
}

impl Translator<'_> {
    fn translate(&mut self) -> Option<()> {
        while let Some(letter) = self.next_letter() {
            match letter {
                '\\' if self.take("Q") => {
                    let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                    quoted.chars().for_each(|letter| self.push_literal(letter));
                    self.rest = rest;
                }
                '\\' if self.take("b") => self.output.push_str(r"(?-u:\b)"),
                '\\' if self.take("B") => self.output.push_str(r"(?-u:\B)"),
                '\\' => self.escape()?,
                '[' => self.class()?,
                '(' if self.rest.starts_with('?') && !self.rest.starts_with("?P") => {
                    // Rust has more flags, and they change its syntax.
                    let flags = self.rest[1..].split([':', ')', '<']).next()?;
                    if flags.contains(|flag| !"imsU-".contains(flag)) {
                        return None;
                    }
                    self.ignores_case |= flags.contains('i');
                    self.output.push('(');
                }
                '{' if !self.is_at_count() => self.push_literal('{'),
                _ => self.output.push(letter),
            }
        }
        Some(())
    }

    /// Returns whether the rest of `{n}`, `{n,}` or `{n,m}` follows. Any other brace is a literal in Go.
    fn is_at_count(&self) -> bool {
        self.rest.split_once('}').is_some_and(|(count, _)| {
            let (least, most) = count.split_once(',').unwrap_or((count, ""));
            is_natural(least) && (most.is_empty() || is_natural(most))
        })
    }

    /// Translates a class after its opening bracket. Go has neither nested classes nor operations on them.
    fn class(&mut self) -> Option<()> {
        let opening = if self.take("^") { "[^" } else { "[" };
        self.output.push_str(opening);

        // A closing bracket is a literal in the first place.
        loop {
            let is_set = self.is_at_set();
            if self.rest.strip_prefix("[:").is_some_and(|rest| rest.contains(":]")) {
                self.named_class()?;
            } else {
                self.class_member()?;
                if !is_set && !self.rest.starts_with("-]") && self.take("-") {
                    if self.is_at_set() {
                        return None;
                    }
                    self.output.push('-');
                    self.class_member()?;
                }
            }

            if self.take("]") {
                self.output.push(']');
                return Some(());
            }
        }
    }

    /// Returns whether an escape such as `\d` follows, which cannot be an end of a range.
    fn is_at_set(&self) -> bool {
        self.rest
            .strip_prefix('\\')
            .is_some_and(|rest| rest.starts_with(|letter| "dDsSwWpP".contains(letter)))
    }

    /// Copies a class such as `[:alpha:]`.
    fn named_class(&mut self) -> Option<()> {
        let names = "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
        let (name, _) = self.rest.strip_prefix("[:")?.split_once(":]")?;
        let complement_of = name.strip_prefix('^');
        names.split(' ').find(|known| *known == complement_of.unwrap_or(name))?;

        self.wide_classes += usize::from(complement_of.is_some());
        self.copy_through(']')
    }

    fn class_member(&mut self) -> Option<()> {
        let letter = self.next_letter()?;
        if letter == '\\' {
            return self.escape();
        }
        self.wide_classes += usize::from(!letter.is_ascii());
        self.push_literal(letter);
        Some(())
    }

    /// Translates an escape after its backslash.
    fn escape(&mut self) -> Option<()> {
        let letter = self.next_letter()?;
        self.wide_classes += usize::from("DSWpPx".contains(letter));
        match letter {
            'd' => self.output.push_str("[0-9]"),
            'D' => self.output.push_str("[^0-9]"),
            's' => self.output.push_str(r"[\t\n\f\r ]"),
            'S' => self.output.push_str(r"[^\t\n\f\r ]"),
            'w' => self.output.push_str("[0-9A-Za-z_]"),
            'W' => self.output.push_str("[^0-9A-Za-z_]"),
            'a' | 'f' | 'n' | 'r' | 't' | 'v' | 'A' | 'z' => self.output.extend(['\\', letter]),
            'p' | 'P' | 'x' => {
                self.output.extend(['\\', letter]);
                let short_length = if letter == 'x' { 2 } else { 1 };
                if self.rest.starts_with('{') { self.copy_through('}')? } else { self.copy(short_length)? }
            }
            _ if letter.is_ascii() && !letter.is_alphanumeric() => self.push_literal(letter),
            _ => return None,
        }
        Some(())
    }

    fn push_literal(&mut self, letter: char) {
        self.output.extend(letter.escape_unicode());
    }

    fn copy_through(&mut self, end: char) -> Option<()> {
        self.copy(self.rest.find(end)? + 1)
    }

    fn copy(&mut self, bytes: usize) -> Option<()> {
        let (copied, rest) = self.rest.split_at_checked(bytes)?;
        self.output.push_str(copied);
        self.rest = rest;
        Some(())
    }

    fn take(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn next_letter(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.rest = &self.rest[letter.len_utf8()..];
        Some(letter)
    }
}
