//! The browser behind a request, and the clients that act for it. No other module creates a client.

use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::unstable::{ANONYMOUS, SocketSource};
use folkmoot_client::{Client, Tls};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::config::{Config, Connect};
use crate::error::Result;
use crate::issuers::IssuerClients;
use crate::large_registry::LargeRegistry;
use crate::permits::ClassPermits;

/// The endpoint that stands for the member that embeds the console.
pub const OWN_MEMBER: &str = "unix://member";
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Content of the cookie. The store verifies only the token, so no decision may rest on the name.
#[derive(Clone, Serialize, Deserialize)]
pub struct Login {
    pub user: String,
    pub token: String,
    /// The auth revision of the user's creation or last logout; 0 with etcd.
    #[serde(default)]
    pub logins_since: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    pub login: Option<Login>,
    pub address: Option<IpAddr>,
    /// The environment that the page shows; empty for none.
    pub environment: String,
}

/// The state that all callers of one console share.
#[derive(Debug)]
pub struct Shared {
    pub config: Config,
    pub permits: ClassPermits,
    pub issuers: IssuerClients,
    pub large_registry: LargeRegistry,
}

/// The caller of one request. Dropping it closes its clients.
pub struct Caller {
    pub shared: Arc<Shared>,
    pub identity: Identity,
    pub connect: Option<Connect>,
    clients: Mutex<Vec<Client>>,
}

impl Identity {
    /// Returns `user@address`, or the part of it that exists.
    fn author(&self) -> String {
        match (&self.login, self.address) {
            (Some(login), Some(address)) => format!("{}@{address}", login.user),
            (Some(login), None) => login.user.clone(),
            (None, Some(address)) => address.to_string(),
            (None, None) => String::new(),
        }
    }
}

impl Caller {
    pub fn new(shared: Arc<Shared>, identity: Identity, connect: Option<Connect>) -> Self {
        Self { shared, identity, connect, clients: Mutex::default() }
    }

    /// Returns the same caller without its login.
    pub fn anonymous(&self) -> Self {
        Self::new(
            Arc::clone(&self.shared),
            Identity { login: None, ..self.identity.clone() },
            self.connect.clone(),
        )
    }

    /// Returns the endpoints of the store. Inside a member, which `connect` indicates, that member is the only one.
    pub fn endpoints(&self) -> Vec<String> {
        if self.connect.is_some() { vec![OWN_MEMBER.into()] } else { self.shared.config.endpoints.clone() }
    }

    /// Returns a new client of the store, in the page's environment.
    pub fn store(&self) -> Result<Client> {
        Ok(self.cluster()?.in_environment(&self.identity.environment)?)
    }

    /// Returns a new client without an environment, for what belongs to the whole cluster.
    pub fn cluster(&self) -> Result<Client> {
        self.client(&self.endpoints())
    }

    /// Returns the TLS settings for an endpoint.
    pub fn tls(&self, endpoint: &str) -> Option<&Tls> {
        let is_plain = endpoint.starts_with("http:") || endpoint.starts_with("unix:");
        if is_plain { None } else { self.shared.config.tls.as_ref() }
    }

    /// Returns a new client of these endpoints, with the caller's token.
    pub fn client(&self, endpoints: &[String]) -> Result<Client> {
        let mut builder = Client::builder()
            .ignore_environment()
            .on_current_runtime()
            .connect_timeout(CONNECT_TIMEOUT)
            .author(self.identity.author())
            .endpoints(endpoints);
        if endpoints == [OWN_MEMBER]
            && let Some(connect) = self.connect.clone()
        {
            builder = builder.sockets(sockets_from(connect));
        }
        if let Some(tls) = endpoints.iter().find_map(|endpoint| self.tls(endpoint)) {
            builder = builder.tls(tls.clone());
        }

        let client = builder.connect_lazy()?;
        self.clients.lock().push(client.clone());
        let token = self.identity.login.as_ref().map_or(ANONYMOUS, |login| &login.token);
        client.messages().set_token(token)?;
        Ok(client)
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.clients.get_mut().iter().for_each(Client::close);
    }
}

/// Returns a client of the member behind `connect`, without a login. It runs on the current runtime.
pub fn own_member(connect: Connect) -> folkmoot_client::Result<Client> {
    let builder = Client::builder().ignore_environment().on_current_runtime().endpoints([OWN_MEMBER]);
    builder.sockets(sockets_from(connect)).connect_lazy()
}

fn sockets_from(connect: Connect) -> SocketSource {
    SocketSource(Arc::new(move || {
        let socket = register(connect()?)?;
        Ok(Box::new(socket))
    }))
}

/// Registers a socket with the current runtime.
pub fn register(socket: UnixStream) -> io::Result<tokio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(socket)
}
