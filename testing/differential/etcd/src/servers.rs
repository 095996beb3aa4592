//! The servers under test: either already running, or started by this tool.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use folkmoot_harness::{Kind, Member, Program};

use crate::client::Client;

/// How long to wait for a server to become ready after starting it.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// One side of a comparison.
#[derive(Clone, Debug, PartialEq)]
pub enum Target {
    /// A running server, whose state this tool cannot reset.
    Url(String),
    /// A server that this tool starts and stops.
    Program(Program),
}

impl FromStr for Target {
    type Err = String;

    /// Parses `http://HOST:PORT`, `etcd`, `etcd:PATH` or `folkmoot:PATH`.
    fn from_str(text: &str) -> Result<Target, String> {
        let (kind, path) = match text.split_once(':') {
            Some(("http" | "https", _)) => return Ok(Target::Url(text.to_owned())),
            None if text == "etcd" => ("etcd", "etcd"),
            parts => parts.unwrap_or_default(),
        };
        match kind.parse::<Kind>() {
            Ok(kind) => Ok(Target::Program(Program::new(kind, path))),
            Err(_) => Err(format!("expected a URL, etcd[:PATH] or folkmoot:PATH target={text}")),
        }
    }
}

/// Returns the parent of the data directories. An in-memory file system is preferred, because most comparisons do not
/// test the disk.
pub fn fast_root() -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}

/// Starts a server and waits until it has a leader.
pub async fn start(server: &mut Member) -> Result<(), String> {
    server.start()?;
    while let Err(problem) = Client::leads(&server.settings.client_url()).await {
        server.check(START_TIMEOUT).map_err(|e| format!("{e}\nlast response: {problem}"))?;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_url_or_a_program() {
        let program = |kind, path| Ok(Target::Program(Program::new(kind, path)));
        assert_eq!("http://h:1".parse(), Ok(Target::Url("http://h:1".into())));
        assert_eq!("etcd:/x/etcd".parse(), program(Kind::Etcd, "/x/etcd"));
        assert_eq!("folkmoot:/f".parse(), program(Kind::Folkmoot, "/f"));
        assert!("ftp".parse::<Target>().is_err());
    }
}
