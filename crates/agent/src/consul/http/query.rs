//! The parameters of a request, and blocking queries.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::definition::parse_duration;
use crate::error::{Error, Result};
use crate::metrics::BLOCKING_QUERIES;

const WAIT_DEFAULT: Duration = Duration::from_secs(300);
const WAIT_MAX: Duration = Duration::from_secs(600);
const PARAMETERS_MAX: usize = 64;
/// Parameters that would narrow a result. If they were ignored, traffic would go to the wrong instances.
const UNSUPPORTED: [&str; 4] = ["ns", "peer", "partition", "sameness-group"];

pub struct Params(Vec<(String, String)>);

fn wrong(name: &str, expected: &str) -> Error {
    Error::invalid(format!("invalid parameter, expected {expected} parameter={name}"))
}

impl Params {
    /// Parses a query string. Fails if it has too many parameters, or one that is not supported.
    pub fn parse(query: &str) -> Result<Self> {
        let pairs = form_urlencoded::parse(query.as_bytes()).into_owned();
        let params = Self(pairs.take(PARAMETERS_MAX + 1).collect());
        if params.0.len() > PARAMETERS_MAX {
            return Err(Error::invalid(format!("too many parameters limit={PARAMETERS_MAX}")));
        }

        match UNSUPPORTED.iter().find(|name| params.get(name).is_some()) {
            Some(name) => Err(Error::invalid(format!(
                "parameter is not supported, see docs/agent-reference.md parameter={name}"
            ))),
            None => Ok(params),
        }
    }

    /// Returns the first value that is not empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.as_str())
    }

    /// Returns the tags that an instance must have. An empty one counts too.
    pub fn tags(&self) -> Vec<String> {
        self.all("tag").map(String::from).collect()
    }

    /// Returns the values of a parameter that may be repeated.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns whether a parameter is present, whatever its value. Consul ignores the value of most switches, so
    /// `recurse=false` recurses.
    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(key, _)| key == name)
    }

    /// Parses a boolean parameter. A missing one is false. A name without a value is true.
    pub fn flag(&self, name: &'static str) -> Result<bool> {
        match self.get(name).map(str::to_ascii_lowercase).as_deref() {
            None => Ok(self.has(name)),
            Some("1" | "t" | "true") => Ok(true),
            Some("0" | "f" | "false") => Ok(false),
            Some(_) => Err(wrong(name, "true or false")),
        }
    }
}

/// Parses the parameter `wait`. Without a positive duration, the default applies.
fn parse_wait(text: Option<&str>) -> Result<Duration> {
    let Some(text) = text else { return Ok(WAIT_DEFAULT) };
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let length = parse_duration(unsigned).ok_or_else(|| wrong("wait", "a duration, such as 30s"))?;

    let is_positive = !text.starts_with('-') && !length.is_zero();
    Ok(if is_positive { length.min(WAIT_MAX) } else { WAIT_DEFAULT })
}

/// The parameters of a blocking query.
pub struct Blocking {
    index: u64,
    wait: Duration,
    start: Instant,
    pub is_consistent: bool,
}

impl Blocking {
    pub fn parse(params: &Params) -> Result<Self> {
        let index = match params.get("index") {
            Some(text) => text.parse().map_err(|_| wrong("index", "a number from 0"))?,
            None => 0,
        };
        let wait = parse_wait(params.get("wait"))?;

        let is_consistent = params.has("consistent");
        if is_consistent && (params.has("stale") || params.has("cached")) {
            return Err(Error::invalid("the parameter consistent excludes stale and cached"));
        }
        Ok(Self { index, wait, start: Instant::now(), is_consistent })
    }

    /// Returns the end of the wait if the query must wait for a result with another index than this one.
    pub fn blocks_until(&self, index: u64) -> Option<Instant> {
        let deadline = self.start + self.wait;
        (index == self.index && Instant::now() < deadline).then_some(deadline)
    }

    /// Waits while the client has exactly the current index. Any other may come from another agent or a restored store.
    pub async fn wait<T>(&self, state: &watch::Sender<T>, index_of: impl Fn(&T) -> u64) {
        self.wait_until(state, |state| index_of(state) != self.index).await;
    }

    /// Waits for a condition, for at most the time that the client has allowed.
    pub async fn wait_until<T>(&self, state: &watch::Sender<T>, condition: impl Fn(&T) -> bool) {
        let _counted = BLOCKING_QUERIES.enter();
        let _ = tokio::time::timeout(self.wait, state.subscribe().wait_for(condition)).await;
    }
}
