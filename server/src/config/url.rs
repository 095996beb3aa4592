//! URLs of listeners and members: scheme, host and port only.

use std::fmt;
use std::net::IpAddr;

/// Transport of a URL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scheme {
    /// TCP.
    Http,
    /// TCP with TLS.
    Https,
    /// Unix socket.
    Unix,
    /// Unix socket with TLS.
    Unixs,
}

impl Scheme {
    fn text(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        }
    }
}

/// URL of a listener or member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ServiceUrl {
    /// Transport.
    pub scheme: Scheme,
    /// Host name, IP address (without brackets), or Unix socket path.
    pub host: String,
    /// TCP port; 0 for Unix sockets.
    pub port: u16,
}

/// Reason why a URL is invalid, in etcd's words.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct UrlError(pub String);

impl ServiceUrl {
    /// Parses `scheme://host:port`.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let scheme = match scheme {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return Err(UrlError(format!("URL scheme must be http, https, unix, or unixs: {text}"))),
        };
        if matches!(scheme, Scheme::Unix | Scheme::Unixs) {
            return Ok(Self { scheme, host: rest.to_owned(), port: 0 });
        }

        if rest.contains(['/', '?', '#']) {
            return Err(UrlError(format!("URL must not contain a path: {text}")));
        }

        let no_port = || UrlError(format!("URL address does not have the form \"host:port\": {text}"));
        let (host, port) = rest.rsplit_once(':').ok_or_else(no_port)?;
        let host = match host.strip_prefix('[') {
            Some(v6) => v6.strip_suffix(']').ok_or_else(no_port)?,
            None if host.contains(':') => return Err(no_port()),
            None => host,
        };
        if host.contains(['[', ']']) {
            return Err(no_port());
        }
        let port = port.parse().map_err(|_| no_port())?;
        Ok(Self { scheme, host: host.to_owned(), port })
    }

    /// Returns whether connections use TLS.
    pub fn is_secure(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// Returns whether this is a Unix socket.
    pub fn is_unix(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
    }

    /// Returns whether both URLs have the same address, so that one listener can serve them.
    pub fn shares_address(&self, other: &Self) -> bool {
        if self.is_unix() || other.is_unix() {
            return self.is_unix() && other.is_unix() && self.host == other.host;
        }

        let is_wildcard = |url: &Self| url.bind_ip().is_some_and(|ip| ip.is_unspecified());
        let shares_ip = self.bind_ip() == other.bind_ip() || (is_wildcard(self) && is_wildcard(other));
        shares_ip && self.port == other.port
    }

    /// Returns the IP address to bind. `localhost` maps to 127.0.0.1, and an empty host to 0.0.0.0. Returns `None` for
    /// any other host name.
    pub fn bind_ip(&self) -> Option<IpAddr> {
        match self.host.as_str() {
            "localhost" => Some(IpAddr::from([127, 0, 0, 1])),
            "" => Some(IpAddr::from([0, 0, 0, 0])),
            host => host.parse().ok(),
        }
    }
}

impl fmt::Display for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.scheme.text();
        match self.scheme {
            Scheme::Unix | Scheme::Unixs => write!(f, "{scheme}://{}", self.host),
            _ if self.host.contains(':') => write!(f, "{scheme}://[{}]:{}", self.host, self.port),
            _ => write!(f, "{scheme}://{}:{}", self.host, self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bracket_inside_a_host_is_rejected() {
        for text in ["http://[[a]:1", "http://[[::1]]:1", "http://a]:1"] {
            assert!(ServiceUrl::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_url_round_trips() {
        for text in ["http://localhost:2379", "https://10.0.0.1:1", "http://[::1]:2379", "unix://sock"] {
            assert_eq!(ServiceUrl::parse(text).expect(text).to_string(), text);
        }
    }

    #[test]
    fn urls_share_an_address_regardless_of_tls() {
        let shares =
            |one, other| ServiceUrl::parse(one).unwrap().shares_address(&ServiceUrl::parse(other).unwrap());
        assert!(shares("http://localhost:1", "https://127.0.0.1:1"));
        assert!(shares("http://0.0.0.0:1", "http://[::]:1"));
        assert!(shares("unix:///a", "unixs:///a"));
        assert!(!shares("http://127.0.0.1:1", "http://127.0.0.1:2"));
        assert!(!shares("unix://a:1", "http://a:1") && !shares("unix:///a", "unix:///b"));
    }

    #[test]
    fn a_path_or_a_missing_port_is_refused() {
        for text in ["http://a", "http://a:1/", "http://a:1/x", "ftp://a:1", "a:1", "http://::1:5", ""] {
            assert!(ServiceUrl::parse(text).is_err(), "{text}");
        }
    }
}
