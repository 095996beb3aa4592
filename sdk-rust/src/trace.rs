//! Carries the application's trace to the members, as the header `traceparent` of W3C Trace Context (C-16).
//!
//! The parent belongs to a future and not to a task, because puts share one task. A spawned task has none, so background
//! work joins no trace unless it is spawned with [`inherit`].

use std::fmt;
use std::str::FromStr;

use crate::error::{Error, Result};

pub(crate) const HEADER: &str = "traceparent";

/// Length of a header of version 00.
const BYTES: usize = 55;
const TRACE_ID_DIGITS: usize = 32;
const SPAN_ID_DIGITS: usize = 16;
const FLAGS_DIGITS: usize = 2;

tokio::task_local! {
    static CURRENT: Option<TraceParent>;
}

/// A span of the application, which becomes the parent of the spans that members record for its requests.
///
/// ```no_run
/// # async fn example(client: folkmoot_client::Client) -> folkmoot_client::Result<()> {
/// use folkmoot_client::TraceParent;
///
/// let parent: TraceParent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse()?;
/// parent.scope(client.put("greeting", "hello")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TraceParent([u8; BYTES]);

impl TraceParent {
    /// Runs `work`, whose requests carry this parent. An inner scope replaces it.
    ///
    /// Keepalives, watches, the waits of jobs, shards, consumers and [`Client::lead`](crate::Client::lead), and tasks
    /// that `work` spawns carry no parent.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        with_parent(Some(self), work)
    }

    /// Returns the parent of the enclosing [`TraceParent::scope`], for example to pass it to a spawned task.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|parent| *parent).ok().flatten()
    }

    /// Returns the value of the header.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("parsing has checked that it is ASCII")
    }
}

impl FromStr for TraceParent {
    type Err = Error;

    /// Parses a header of version 00. Fails with [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    fn from_str(text: &str) -> Result<Self> {
        match <[u8; BYTES]>::try_from(text.as_bytes()) {
            Ok(bytes) if has_valid_fields(text) => Ok(Self(bytes)),
            _ => Err(Error::invalid(
                "invalid traceparent, expected 00-TRACE-SPAN-FLAGS with 32, 16 and 2 lowercase hexadecimal digits, \
                 and ids other than zero",
            )),
        }
    }
}

fn has_valid_fields(text: &str) -> bool {
    let is_hex = |field: &str, digits: usize| {
        field.len() == digits && field.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id =
        |field: &str, digits: usize| is_hex(field, digits) && field.bytes().any(|digit| digit != b'0');

    let fields: Vec<&str> = text.split('-').collect();
    let ["00", trace, span, flags] = fields[..] else { return false };
    is_id(trace, TRACE_ID_DIGITS) && is_id(span, SPAN_ID_DIGITS) && is_hex(flags, FLAGS_DIGITS)
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TraceParent").field(&self.as_str()).finish()
    }
}

/// Runs `work` with this parent, or with none.
pub fn with_parent<F: Future>(parent: Option<TraceParent>, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(parent, work)
}

/// Calls `start` with this parent, for calls that spawn their task before their first poll.
pub fn start_with_parent<T>(parent: Option<TraceParent>, start: impl FnOnce() -> T) -> T {
    CURRENT.sync_scope(parent, start)
}

/// Passes the current parent to `work`, which another task does for the caller.
pub(crate) fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    with_parent(TraceParent::current(), work)
}

/// Keeps `work` out of the caller's trace, because it can outlast the caller's span by days.
pub(crate) fn detach<F: Future>(work: F) -> impl Future<Output = F::Output> {
    with_parent(None, work)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn c_16_only_a_valid_traceparent_is_accepted() {
        assert_eq!(VALID.parse::<TraceParent>().unwrap().to_string(), VALID);
        let invalid = [
            String::new(),
            format!("{VALID}-00"),
            VALID.to_uppercase(),
            VALID.replacen("00", "ff", 1),
            VALID.replace("-01", "-\r\n"),
            VALID.replace("-01", "-é"),
            VALID.replace("6-0", "-60"),
            VALID.replace("00f067aa0ba902b7", &"0".repeat(SPAN_ID_DIGITS)),
            VALID.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(TRACE_ID_DIGITS)),
        ];
        for text in invalid {
            assert_eq!(text.parse::<TraceParent>().expect_err(&text).code(), "INVALID_ARGUMENT");
        }
    }

    #[tokio::test]
    async fn c_16_futures_of_one_task_keep_their_own_parents() {
        let parent: TraceParent = VALID.parse().unwrap();
        let look = || async {
            tokio::task::yield_now().await;
            TraceParent::current()
        };
        let seen = tokio::join!(parent.scope(look()), look(), parent.scope(detach(look())));
        assert_eq!(seen, (Some(parent), None, None));
    }
}
