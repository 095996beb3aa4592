//! Parses an expression, and checks its selectors, operators and values against the shape of the rows.
//!
//! As in Consul, a keyword needs white space on both sides, and is not reserved.

use super::pattern::Compiler;
use super::shape::Shape;
use super::{Condition, Expression, Test, literal};
use crate::error::Error;

pub const TEXT_BYTES_MAX: usize = 8 << 10;
/// Most parentheses and `not` around one comparison. It bounds the stack of parser, evaluation and drop.
pub const DEPTH_MAX: usize = 32;
const SPACES: [char; 4] = [' ', '\t', '\r', '\n'];
const QUOTES: [char; 2] = ['"', '`'];

type Parsed<T> = Result<T, String>;

pub fn parse(text: &str, shape: &'static Shape) -> crate::error::Result<Expression> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Error::invalid(format!("filter too long, shorten it limit_bytes={TEXT_BYTES_MAX}")));
    }

    let mut parser = Parser { rest: text, shape, patterns: Compiler::default() };
    parser.whole().map_err(|problem| {
        let offset = text.len() - parser.rest.len();
        Error::invalid(format!("invalid filter: {problem} offset={offset}"))
    })
}

enum Operator {
    Equals(String),
    Contains(String),
    Matches(String),
    IsEmpty,
}

struct Parser<'a> {
    rest: &'a str,
    shape: &'static Shape,
    patterns: Compiler,
}

impl<'a> Parser<'a> {
    fn whole(&mut self) -> Parsed<Expression> {
        let expression = self.alternatives(0)?;
        self.skip_spaces();
        if !self.rest.is_empty() {
            return Err(
                "expected the end, or `and` or `or` between spaces; quote a value with punctuation".into()
            );
        }
        Ok(expression)
    }

    fn alternatives(&mut self, depth: usize) -> Parsed<Expression> {
        self.skip_spaces();
        let mut terms = vec![self.conjunction(depth)?];
        while self.take(" or ") {
            terms.push(self.conjunction(depth)?);
        }
        Ok(Expression::Any(terms))
    }

    fn conjunction(&mut self, depth: usize) -> Parsed<Expression> {
        let mut terms = vec![self.term(depth)?];
        while self.take(" and ") {
            terms.push(self.term(depth)?);
        }
        Ok(Expression::All(terms))
    }

    fn term(&mut self, depth: usize) -> Parsed<Expression> {
        if depth > DEPTH_MAX {
            return Err(format!("nested too deeply, remove parentheses limit={DEPTH_MAX}"));
        }

        if self.take("(") {
            let inner = self.alternatives(depth + 1)?;
            self.close(")")?;
            return Ok(inner);
        }

        // In `not in Tags`, the first word is the value. Every selector begins in upper case.
        let is_value = self.after("not in ").is_some_and(|rest| rest.starts_with(char::is_uppercase));
        if !is_value && self.take("not ") {
            return Ok(Expression::Not(Box::new(self.term(depth + 1)?)));
        }
        self.comparison()
    }

    fn comparison(&mut self) -> Parsed<Expression> {
        // Only the operator shows whether the first word is a value or a selector.
        let start = self.rest;
        let value = self.value()?;
        if let Some(is_negated) = self.take_either(" in ", " not in ") {
            let selector = self.selector()?;
            return self.check(&selector, Operator::Contains(value), is_negated);
        }

        self.rest = start;
        let selector = self.selector()?;
        let (operator, is_negated) = self.operator()?;
        self.check(&selector, operator, is_negated)
    }

    /// Reads the part of a comparison after its selector. Also returns whether the operator is negated.
    fn operator(&mut self) -> Parsed<(Operator, bool)> {
        if let Some(is_negated) = self.take_either(" is empty", " is not empty") {
            return Ok((Operator::IsEmpty, is_negated));
        }
        if let Some(is_negated) = self.take_either(" contains ", " not contains ") {
            return Ok((Operator::Contains(self.value()?), is_negated));
        }
        if let Some(is_negated) = self.take_either(" matches ", " not matches ") {
            return Ok((Operator::Matches(self.value()?), is_negated));
        }

        self.skip_spaces();
        let is_negated =
            self.take_either("==", "!=").ok_or("expected ==, !=, in, contains, matches or is empty")?;
        self.skip_spaces();
        Ok((Operator::Equals(self.value()?), is_negated))
    }

    /// Resolves a selector, and converts the value to its type.
    fn check(&mut self, selector: &[String], operator: Operator, is_negated: bool) -> Parsed<Expression> {
        let mut path = Vec::new();
        let shape = selector.iter().try_fold(self.shape, |shape, name| shape.descend(name, &mut path))?;
        let wrong = |problem: &str| format!("{problem} selector={:?}", selector.join("."));

        let test = match (operator, shape) {
            (Operator::Equals(value), Shape::Text) => Test::Text(value),
            (Operator::Equals(value), Shape::Integer) => {
                Test::Integer(literal::integer(&value).ok_or_else(|| wrong("expected an integer"))?)
            }
            (Operator::Equals(value), Shape::Boolean) => {
                Test::Boolean(literal::boolean(&value).ok_or_else(|| wrong("expected true or false"))?)
            }
            (Operator::Contains(value), Shape::Text) => Test::Substring(value),
            (Operator::Contains(value), Shape::List(Shape::Text) | Shape::Map(_)) => Test::Contains(value),
            (Operator::Matches(value), Shape::Text) => {
                Test::Matches(Box::new(self.patterns.compile(&value).map_err(|problem| wrong(&problem))?))
            }
            (Operator::IsEmpty, Shape::List(_) | Shape::Map(_)) => Test::Empty,
            _ => return Err(wrong(&format!("the operator does not fit the selector, {}", shape.advice()))),
        };
        Ok(Expression::Comparison(path, Condition { test, is_negated }))
    }

    fn selector(&mut self) -> Parsed<Vec<String>> {
        let mut names = vec![self.name()?];
        loop {
            if self.take(".") {
                names.push(self.name()?);
            } else if self.take("[") {
                self.skip_spaces();
                names.push(self.quoted()?);
                self.close("]")?;
            } else {
                return Ok(names);
            }
        }
    }

    fn name(&mut self) -> Parsed<String> {
        if !self.rest.starts_with(|letter: char| letter.is_ascii_alphabetic()) {
            return Err(
                r#"expected a name that begins with a letter, quote others as in Meta["1"] == "*""#.into()
            );
        }
        Ok(self.take_while(|letter| letter.is_ascii_alphanumeric() || letter == '_').into())
    }

    /// Reads a value. One in the form of a selector stands for its own text.
    fn value(&mut self) -> Parsed<String> {
        if self.rest.starts_with(QUOTES) {
            return self.quoted();
        }
        if !self.rest.starts_with(|letter: char| letter == '-' || letter.is_ascii_digit()) {
            return Ok(self.selector()?.join("."));
        }

        let number = self.take_while(|letter| letter != ')' && !SPACES.contains(&letter));
        let unsigned = number.strip_prefix('-').unwrap_or(number);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
        if !literal::is_natural(whole) || !literal::is_digits(fraction) {
            return Err("invalid number, put the value in double quotes".into());
        }
        Ok(number.into())
    }

    /// Reads a string. As in Consul, a backslash does not protect the closing quote.
    fn quoted(&mut self) -> Parsed<String> {
        let quote =
            QUOTES.into_iter().find(|quote| self.rest.starts_with(*quote)).ok_or("expected a quote")?;
        let (text, rest) = self.rest[1..].split_once(quote).ok_or("the closing quote is missing")?;
        let value = match quote {
            '`' => text.replace('\r', ""),
            _ => literal::unescape(text).ok_or("invalid escape or line break, put the value in backticks")?,
        };
        self.rest = rest;
        Ok(value)
    }

    fn close(&mut self, bracket: &str) -> Parsed<()> {
        self.skip_spaces();
        if self.take(bracket) { Ok(()) } else { Err(format!("expected `{bracket}`")) }
    }

    /// Returns the input after `words`, if they come next. A space stands for any run of white space.
    fn after(&self, words: &str) -> Option<&'a str> {
        words.chars().try_fold(self.rest, |rest, letter| match letter {
            ' ' => Some(rest.strip_prefix(SPACES)?.trim_start_matches(SPACES)),
            _ => rest.strip_prefix(letter),
        })
    }

    fn take(&mut self, words: &str) -> bool {
        let rest = self.after(words);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Reads one of the two forms of an operator, and returns whether it was the negated one.
    fn take_either(&mut self, plain: &str, negated: &str) -> Option<bool> {
        if self.take(plain) { Some(false) } else { self.take(negated).then_some(true) }
    }

    fn take_while(&mut self, is_part: impl Fn(char) -> bool) -> &'a str {
        let length = self.rest.find(|letter| !is_part(letter)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start_matches(SPACES);
    }
}
