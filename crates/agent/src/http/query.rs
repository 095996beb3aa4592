//! The parameters of a request, and blocking queries.

use std::time::Duration;

use tokio::sync::watch;

use crate::definition::parse_duration;
use crate::metrics::BLOCKING_QUERIES;
use crate::{Error, Result};

const WAIT_DEFAULT: Duration = Duration::from_secs(300);
const WAIT_MAX: Duration = Duration::from_secs(600);
const PARAMETERS_MAX: usize = 64;
/// These would narrow a result. If they were ignored, traffic would go to the wrong instances.
const UNSUPPORTED: [&str; 6] = ["filter", "ns", "peer", "partition", "node-meta", "sameness-group"];

pub struct Params(Vec<(String, String)>);

fn wrong(name: &str, expected: &str) -> Error {
    Error::invalid(format!("invalid parameter, expected {expected} parameter={name}"))
}

impl Params {
    pub fn parse(query: &str) -> Result<Self> {
        let params =
            Self(form_urlencoded::parse(query.as_bytes()).into_owned().take(PARAMETERS_MAX + 1).collect());
        if params.0.len() > PARAMETERS_MAX {
            return Err(Error::invalid(format!("too many parameters limit={PARAMETERS_MAX}")));
        }
        match UNSUPPORTED.iter().find(|name| params.get(name).is_some()) {
            Some(name) => {
                Err(Error::invalid(format!("parameter is not supported, see docs/agent.md parameter={name}")))
            }
            None => Ok(params),
        }
    }

    /// Returns the values that are not empty.
    pub fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(key, value)| key == name && !value.is_empty())
            .map(|(_, value)| value.as_str())
    }

    pub fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    /// A name without a value is true.
    pub fn flag(&self, name: &'static str) -> Result<bool> {
        match self.get(name).map(str::to_ascii_lowercase).as_deref() {
            None => Ok(self.0.iter().any(|(key, _)| key == name)),
            Some("1" | "t" | "true") => Ok(true),
            Some("0" | "f" | "false") => Ok(false),
            Some(_) => Err(wrong(name, "true or false")),
        }
    }
}

pub struct Blocking {
    index: u64,
    wait: Duration,
    pub is_consistent: bool,
}

impl Blocking {
    pub fn parse(params: &Params) -> Result<Self> {
        let index =
            params.get("index").map_or(Ok(0), str::parse).map_err(|_| wrong("index", "a number from 0"))?;
        let wait = parse_duration(params.get("wait").unwrap_or("0s"))
            .ok_or_else(|| wrong("wait", "a duration, such as 30s"))?;
        let is_consistent = params.flag("consistent")?;
        if params.flag("stale")? && is_consistent {
            return Err(Error::invalid("the parameters stale and consistent exclude each other"));
        }
        Ok(Self {
            index,
            wait: if wait.is_zero() { WAIT_DEFAULT } else { wait.min(WAIT_MAX) },
            is_consistent,
        })
    }

    /// Waits while the client has exactly the current index. Any other may come from another agent or a restored store.
    pub async fn wait<T>(&self, state: &watch::Sender<T>, index_of: impl Fn(&T) -> u64) {
        let (mut state, _counted) = (state.subscribe(), BLOCKING_QUERIES.enter());
        let _ = tokio::time::timeout(self.wait, state.wait_for(|state| index_of(state) != self.index)).await;
    }
}
