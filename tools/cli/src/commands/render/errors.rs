//! The errors of templates. Publishers see them, so they quote the template but never a value.

use std::error::Error as StdError;
use std::fmt::{self, Write as _};
use std::ops::Range;

use minijinja::{Error, ErrorKind};

use super::limit;
use super::rewrite::Originals;
use crate::failure::Failure;

const EXPRESSION_CHARS_MAX: usize = 120;

/// A reason that contains no value. The engine's own details may quote a secret.
#[derive(Debug)]
struct Refusal(String);

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl StdError for Refusal {}

/// Returns an error whose reason is shown to the user.
pub fn refusal(reason: impl Into<String>) -> Error {
    Error::from(ErrorKind::InvalidOperation).with_source(Refusal(reason.into()))
}

/// Describes an error. `absent` has the keys, namespaces and variables that the template requested in vain.
pub fn failure(outer: &Error, originals: &Originals, absent: &[String]) -> Failure {
    // An include wraps the error of its file.
    let causes = || std::iter::successors(Some::<&(dyn StdError + 'static)>(outer), |&error| error.source());
    let located =
        causes().filter_map(|cause| cause.downcast_ref::<Error>()).filter(|error| error.line().is_some());
    let error = located.last().unwrap_or(outer);

    let is_undefined = error.kind() == ErrorKind::UndefinedError;
    // Only the details of these kinds are shown. Others may quote a value.
    let is_about_text =
        is_undefined || matches!(error.kind(), ErrorKind::SyntaxError | ErrorKind::UnknownFunction);
    let reason = match (causes().find(|cause| cause.is::<Refusal>()), error.detail()) {
        _ if error.kind() == ErrorKind::OutOfFuel => limit::explanation(),
        (Some(refusal), _) => refusal.to_string(),
        (None, Some(detail)) if is_about_text => format!("{}: {detail}", error.kind()),
        _ if error.kind() == ErrorKind::InvalidOperation => {
            "invalid operation, check that each value exists, and convert strings with float or int"
                .to_owned()
        }
        _ if error.kind() == ErrorKind::UnknownMethod => {
            "unknown method, use a filter instead, such as items, split, format or default".to_owned()
        }
        _ => error.kind().to_string(),
    };

    let name = error.name().unwrap_or_default();
    let line = error.line().unwrap_or(0);
    let mut message = format!("template failed: {reason}; template={name} line={line}");

    let original = error.template_source().and_then(|rewritten| originals.of(rewritten));
    let source = original.as_ref().map_or("", |original| &original.text);
    let range = error.range().zip(original.as_ref()).map(|(range, original)| original.locate(range));
    if let Some(expression) = range.and_then(|range| expression_at(source, range)) {
        let expression: String = expression.chars().take(EXPRESSION_CHARS_MAX).collect();
        let _ = write!(message, " expression=`{}`", expression.replace('\n', " "));
    }

    // A name that the template has computed may be a secret.
    let is_literal =
        |name: &&String| ['"', '\''].iter().any(|quote| source.contains(&format!("{quote}{name}{quote}")));
    let absent: Vec<_> = absent.iter().filter(is_literal).collect();
    if !absent.is_empty() && error.to_string().contains("undefined") {
        let _ = write!(message, " missing={absent:?}");
    }
    Failure::new(message)
}

/// Returns the expression at `range`, with the names that lead up to it. In a chain of calls and lookups, the engine's
/// range covers only the last two links: `("edge").timeout` of `config("edge").timeout`.
fn expression_at(source: &str, range: Range<usize>) -> Option<&str> {
    let expression = source.get(range.clone()).filter(|expression| !expression.is_empty())?;
    let unopened = expression.matches(')').count().saturating_sub(expression.matches('(').count());
    if unopened > 0 {
        return source.get(source[..range.start].rmatch_indices('(').nth(unopened - 1)?.0..range.end);
    }

    let begins_with_link = expression.starts_with(['(', '[', '.']);
    if !begins_with_link {
        return Some(expression);
    }

    let is_in_dotted_name = |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '.');
    let start = source[..range.start].trim_end_matches(is_in_dotted_name).len();
    source.get(start..range.end)
}
