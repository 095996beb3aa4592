//! The browser behind a request, and the clients that act for it. No other module creates a client.

use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::embedding::{ANONYMOUS, SocketSource};
use folkmoot_client::{Client, Tls};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::{Connect, Shared};

/// The endpoint that stands for the member that embeds the console.
pub const OWN_MEMBER: &str = "unix://member";
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Content of the cookie. The store verifies only the token, so no decision may rest on the name.
#[derive(Clone, Serialize, Deserialize)]
pub struct Login {
    pub user: String,
    pub token: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    pub login: Option<Login>,
    pub address: Option<IpAddr>,
}

/// The caller of one request. Dropping it closes its clients.
pub struct Caller {
    pub shared: Arc<Shared>,
    pub identity: Identity,
    pub connect: Option<Connect>,
    clients: Mutex<Vec<Client>>,
}

impl Caller {
    pub fn new(shared: Arc<Shared>, identity: Identity, connect: Option<Connect>) -> Self {
        Self { shared, identity, connect, clients: Mutex::default() }
    }

    /// Returns the same caller without its login.
    pub fn anonymous(&self) -> Self {
        Self::new(Arc::clone(&self.shared), Identity { login: None, ..self.identity }, self.connect.clone())
    }

    /// Returns the endpoints of the store.
    pub fn endpoints(&self) -> Vec<String> {
        if self.connect.is_some() { vec![OWN_MEMBER.into()] } else { self.shared.config.endpoints.clone() }
    }

    /// Returns a new client of the store.
    pub fn store(&self) -> Result<Client> {
        self.client(&self.endpoints())
    }

    /// Returns the TLS settings for an endpoint.
    pub fn tls(&self, endpoint: &str) -> Option<&Tls> {
        self.shared
            .config
            .tls
            .as_ref()
            .filter(|_| !endpoint.starts_with("http:") && !endpoint.starts_with("unix:"))
    }

    /// Returns a new client of these endpoints, with the caller's token.
    pub fn client(&self, endpoints: &[String]) -> Result<Client> {
        let Identity { login, address } = &self.identity;
        let author =
            login.iter().map(|login| login.user.clone()).chain(address.map(|address| address.to_string()));
        let mut builder = Client::builder()
            .ignore_environment()
            .on_current_runtime()
            .connect_timeout(CONNECT_TIMEOUT)
            .author(Vec::from_iter(author).join("@"))
            .endpoints(endpoints);
        if let Some(connect) = self.connect.clone().filter(|_| endpoints == [OWN_MEMBER]) {
            builder = builder.sockets(SocketSource(Arc::new(move || Ok(Box::new(register(connect()?)?)))));
        }
        if let Some(tls) = endpoints.iter().find_map(|endpoint| self.tls(endpoint)) {
            builder = builder.tls(tls.clone());
        }
        let client = builder.connect_lazy()?;
        self.clients.lock().push(client.clone());
        client.messages().set_token(login.as_ref().map_or(ANONYMOUS, |login| &login.token))?;
        Ok(client)
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.clients.get_mut().iter().for_each(Client::close);
    }
}

/// Registers a socket with the current runtime.
pub fn register(socket: UnixStream) -> io::Result<tokio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(socket)
}
