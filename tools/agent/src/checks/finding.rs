//! The result of a probe in words. Its reason is published, so it never contains text that the instance has sent.

use std::error::Error;
use std::time::Duration;
use std::{fmt, io};

use folkmoot_client::recipes::registry::Health;

use super::probe::Attempt;
use crate::os;

pub(super) struct Finding {
    pub health: Health,
    /// For the record of the instance, such as `status 503`.
    pub reason: String,
    /// For the log. It may have details, such as the names in a certificate.
    pub output: String,
}

/// An error whose own text is only for the log.
#[derive(Debug)]
pub(super) struct Failure {
    reason: &'static str,
    cause: io::Error,
}

impl Failure {
    /// Gives an error a reason, unless it comes from the operating system and so has one.
    pub fn explain(reason: &'static str, cause: io::Error) -> Box<dyn Error + Send + Sync> {
        if cause.raw_os_error().is_some() { cause.into() } else { Box::new(Self { reason, cause }) }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.reason, self.cause)
    }
}

impl Error for Failure {}

impl Finding {
    /// Turns an error into the result `Down`. Returns `None` if it is a shortage of the agent, which says nothing about
    /// the instance. `limit` is the timeout of the probe.
    pub fn of(result: Attempt<(Health, String)>, limit: Duration) -> Option<Self> {
        match result {
            Ok((health, output)) => Some(Self { health, reason: output.clone(), output }),
            Err(error) if error.downcast_ref().is_some_and(os::is_shortage) => None,
            Err(error) => {
                Some(Self { health: Health::Down, reason: reason(&*error, limit), output: error.to_string() })
            }
        }
    }
}

fn reason(error: &(dyn Error + Send + Sync + 'static), limit: Duration) -> String {
    if let Some(failure) = error.downcast_ref::<Failure>() {
        return failure.reason.into();
    }
    if error.downcast_ref::<hyper::Error>().is_some_and(|error| !error.is_parse()) {
        return "connection closed without a response".into();
    }
    let Some(error) = error.downcast_ref::<io::Error>() else { return "invalid response".into() };

    match (error.raw_os_error(), error.kind()) {
        // Such as "Connection refused (os error 111)".
        (Some(code), _) => error.to_string().trim_end_matches(&format!(" (os error {code})")).to_lowercase(),
        (None, io::ErrorKind::TimedOut) => format!("timed out after {limit:?}"),
        (None, io::ErrorKind::PermissionDenied) => "check target not allowed".into(),
        (None, kind) => kind.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    fn finding(error: Box<dyn Error + Send + Sync>) -> Option<Finding> {
        Finding::of(Err(error), Duration::from_secs(3))
    }

    #[test]
    fn a_lack_of_files_is_no_failure() {
        let health = |errno| finding(Failure::explain("", io::Error::from(errno))).map(|found| found.health);
        assert_eq!([Errno::MFILE, Errno::CONNREFUSED].map(health), [None, Some(Health::Down)]);
    }

    #[test]
    fn a_reason_never_repeats_the_text_of_an_error() {
        let secret = |kind| io::Error::new(kind, "secret");
        for (error, reason) in [
            (Failure::explain("TLS handshake failed", secret(io::ErrorKind::Other)), "TLS handshake failed"),
            (io::Error::from(Errno::CONNREFUSED).into(), "connection refused"),
            (secret(io::ErrorKind::TimedOut).into(), "timed out after 3s"),
            (secret(io::ErrorKind::InvalidData).into(), "invalid data"),
            ("secret".into(), "invalid response"),
        ] {
            assert_eq!(finding(error).unwrap().reason, reason);
        }
    }
}
