//! Real servers for the tests, and proxies that inject faults into connections to them.
//!
//! Each test runs against both etcd and Folkmoot. The Folkmoot binary comes from `FOLKMOOT_BINARY`, or else from the
//! release build.

#![allow(dead_code, clippy::print_stderr)]

use std::future::Future;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use folkmoot_client::{Client, ErrorKind, Member};
use folkmoot_harness::{Kind, Member as Process, Program, Proxy};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

/// A generous timeout for events that a test expects to happen.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until an otherwise idle client has sent a refused watch several times. Its attempts share one stream, so they
/// show only as bursts of traffic.
pub async fn watch_retries(proxies: &[Proxy]) {
    const BURSTS: usize = 8;
    let carried = || proxies.iter().map(Proxy::carried).sum::<u64>();
    for _ in 0..BURSTS {
        let before = carried();
        eventually("another attempt", async || (carried() > before).then_some(())).await;
    }
}

/// Polls until there is a result; panics after [`HANG_TIMEOUT`].
pub async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let until = Instant::now() + HANG_TIMEOUT;
    loop {
        if let Some(seen) = look().await {
            return seen;
        }
        assert!(Instant::now() < until, "timed out while waiting for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits for a future; panics after [`HANG_TIMEOUT`].
pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(HANG_TIMEOUT, future).await {
        Ok(output) => output,
        Err(_) => panic!("timed out while waiting for {what}"),
    }
}

/// Returns a pseudo-random duration below `micros_max`. The sequence is the same in every run.
pub fn jitter(micros_max: u64) -> Duration {
    static RANDOM: LazyLock<Mutex<StdRng>> = LazyLock::new(|| Mutex::new(StdRng::seed_from_u64(1)));
    Duration::from_micros(RANDOM.lock().expect("is not poisoned").random_range(0..micros_max))
}

/// A single member, in a process and a directory of its own.
pub struct Server {
    pub kind: Kind,
    pub process: Process,
    pub folder: TempDir,
}

pub fn folkmoot() -> PathBuf {
    std::env::var_os("FOLKMOOT_BINARY").map(PathBuf::from).unwrap_or_else(|| {
        // The test binary is in <target>/<profile>/deps.
        let here = std::env::current_exe().expect("the path of the test");
        here.ancestors().nth(3).expect("a target directory").join("debug/folkmoot")
    })
}

/// Returns the kinds of servers to test against: both, or the one that `SDK_TEST_SERVER` names.
pub fn kinds() -> Vec<Kind> {
    match std::env::var("SDK_TEST_SERVER") {
        Ok(only) => vec![only.parse().expect("SDK_TEST_SERVER names a server")],
        Err(_) => vec![Kind::Etcd, Kind::Folkmoot],
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::env::var_os("SDK_TEST_LOG").is_some() {
            self.kill();
            eprintln!("{}", std::fs::read_to_string(&self.process.settings.log).unwrap_or_default());
        }
    }
}

impl Server {
    pub fn start(kind: Kind) -> Self {
        Self::start_with(kind, &[])
    }

    /// Starts a server with additional flags.
    pub fn start_with(kind: Kind, flags: &[&str]) -> Self {
        let mut server = Self::prepare(kind, "default");
        server.process.settings.flags.extend(flags.iter().map(ToString::to_string));
        server.restart();
        server
    }

    /// Configures a single-member cluster without starting it.
    pub fn prepare(kind: Kind, name: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path: PathBuf = match kind {
            Kind::Etcd => "etcd".into(),
            Kind::Folkmoot => folkmoot(),
        };
        let process = Process::alone(Program::new(kind, path), name, folder.path().join("data"));
        let mut process = process.expect("there are free ports");
        process.settings.flags.extend(["--unsafe-no-fsync", "--bcrypt-cost=4"].map(String::from));
        Self { kind, process, folder }
    }

    /// Starts the process without waiting.
    fn launch(&mut self) {
        self.process.start().unwrap_or_else(|error| panic!("{error}"));
    }

    pub fn endpoint(&self) -> String {
        self.process.settings.client_url()
    }

    pub async fn client(&self) -> Client {
        client(&self.endpoint()).await
    }

    /// Returns a client logged in as the user created by [`create_root`].
    pub async fn root(&self) -> Client {
        let builder = Client::builder().endpoints([self.endpoint()]).auth("root", "secret");
        builder.connect().await.expect("the server answers")
    }

    /// Waits until a new member of Folkmoot has switched to the entry format with write ids.
    pub async fn until_finalized(&self) {
        let is_finalized = || self.kind == Kind::Etcd || self.process.log().contains("switched to a format");
        eventually("the newest format", async || is_finalized().then_some(())).await;
    }

    pub async fn proxy(&self) -> Proxy {
        Proxy::open(self.process.settings.client).await.expect("there is a free port")
    }

    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Replaces the store with an empty one that has another cluster id.
    pub fn wipe(&mut self) {
        self.kill();
        std::fs::remove_dir_all(&self.process.settings.data_dir).expect("the data directory exists");
        // Change the initial cluster token, from which the cluster id is derived.
        self.process.settings.token.push('+');
        self.restart();
    }

    /// Restarts the server with the same data.
    pub fn restart(&mut self) {
        self.launch();
        self.process.wait_until_listening(HANG_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    }
}

/// A cluster of three members.
pub struct Cluster {
    members: Vec<Server>,
    /// These keep their ports reserved, because clients still connect to them.
    replaced: Vec<Server>,
}

impl Cluster {
    pub fn start(kind: Kind) -> Self {
        let mut members: Vec<_> = (0..3).map(|n| Server::prepare(kind, &format!("m{n}"))).collect();
        let entries: Vec<_> = members.iter().map(|member| member.process.settings.entry()).collect();
        for member in &mut members {
            member.process.settings.initial_cluster = entries.join(",");
            member.launch();
        }
        Self { members, replaced: Vec::new() }
    }

    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Server::endpoint).collect()
    }

    pub fn member(&self, index: usize) -> &Server {
        &self.members[index]
    }

    pub fn kill(&mut self, index: usize) {
        self.members[index].kill();
    }

    pub fn pause(&mut self, index: usize) {
        self.members[index].process.pause();
    }

    pub fn restart(&mut self, index: usize) {
        self.members[index].launch();
    }

    /// Replaces a member with a new one that listens on different ports.
    pub async fn replace(&mut self, client: &Client, index: usize) {
        let old = &mut self.members[index];
        let url = old.process.settings.peer_url();
        let id = eventually("the member", async || {
            let members = client.members().await.ok()?;
            members.iter().find(|member| member.peer_urls[0] == url).map(|member| member.id)
        })
        .await;
        eventually("the removal of the member", async || match client.member_remove(id).await {
            Ok(_) => Some(()),
            Err(error) => (error.kind() == ErrorKind::NotFound).then_some(()),
        })
        .await;
        old.kill();
        let mut new = Server::prepare(old.kind, &format!("m{index}-{id:x}"));
        let settings = &mut new.process.settings;
        let url = settings.peer_url();
        let members = eventually("the new member", async || {
            // Ignore the result and check the member list, because a call that fails may still have been applied.
            drop(client.member_add(vec![url.clone()], false).await);
            let members = client.members().await.ok()?;
            members.iter().any(|member| member.peer_urls[0] == url).then_some(members)
        })
        .await;
        let called = |member: &Member| match member.name.as_str() {
            "" => settings.name.clone(),
            name => name.to_owned(),
        };
        let all: Vec<String> =
            members.iter().map(|member| format!("{}={}", called(member), member.peer_urls[0])).collect();
        settings.initial_cluster = all.join(",");
        settings.joins = true;
        new.launch();
        self.replaced.push(std::mem::replace(&mut self.members[index], new));
    }
}

/// Returns a client, after the store has elected a leader.
pub async fn client(endpoint: &str) -> Client {
    let client = Client::builder()
        .endpoints([endpoint])
        .request_timeout(Duration::from_secs(20))
        .connect()
        .await
        .expect("the server answers");
    client.get("ready").await.expect("the server has a leader");
    client
}

/// Creates the user `root` with the password `secret`.
pub async fn create_root(client: &Client) {
    let auth = client.auth();
    auth.user_add("root", Some("secret")).await.unwrap();
    auth.role_add("root").await.unwrap();
    auth.user_grant_role("root", "root").await.unwrap();
}

/// Runs a test against each kind of server.
#[macro_export]
macro_rules! on_each {
    ($($(#[$attribute:meta])* async fn $name:ident($server:ident) $body:block)*) => {$(
        $(#[$attribute])*
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            for kind in $crate::support::kinds() {
                eprintln!("against {kind:?}");
                #[allow(unused_mut)]
                let mut $server = $crate::support::Server::start(kind);
                $body
            }
        }
    )*};
}
