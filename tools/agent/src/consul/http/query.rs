//! The parameters of a request, and blocking queries.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Config;
use crate::definition::parse_duration;
use crate::error::{Error, Result};
use crate::metrics::BLOCKING_QUERIES;

const WAIT_DEFAULT: Duration = Duration::from_secs(300);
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
                "parameter is not supported, see docs/reference/agent.md parameter={name}"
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
    Ok(if is_positive { length } else { WAIT_DEFAULT })
}

/// The parameters of a blocking query.
pub struct Blocking {
    index: u64,
    deadline: Instant,
    pub is_consistent: bool,
}

impl Blocking {
    pub fn parse(params: &Params, config: &Config) -> Result<Self> {
        let index = match params.get("index") {
            Some(text) => text.parse().map_err(|_| wrong("index", "a number from 0"))?,
            None => 0,
        };
        let wait = parse_wait(params.get("wait"))?.min(Duration::from_secs(config.max_query_time));

        let is_consistent = params.has("consistent");
        if is_consistent && (params.has("stale") || params.has("cached")) {
            return Err(Error::invalid("the parameter consistent excludes stale and cached"));
        }
        Ok(Self { index, deadline: Instant::now() + wait, is_consistent })
    }

    /// Returns whether the client already has the result with these indexes. A higher index doesn't count, because it
    /// may come from another agent or a restored store.
    pub fn has_seen(&self, indexes: &RangeInclusive<u64>) -> bool {
        self.index > 0 && indexes.contains(&self.index)
    }

    /// Returns whether the query may go on waiting with an unchanged result at `index`. If the store has gone back, the
    /// client must learn that at once.
    pub fn may_wait_at(&self, index: u64) -> bool {
        index >= self.index && Instant::now() < self.deadline
    }

    /// Waits for a condition, for at most the time that the client has allowed.
    pub async fn wait_until<T>(&self, state: &watch::Sender<T>, condition: impl FnMut(&T) -> bool) {
        let _counted = BLOCKING_QUERIES.enter();
        let _ = tokio::time::timeout_at(self.deadline, state.subscribe().wait_for(condition)).await;
    }
}
