//! Peer URLs: `http://host:port`, or with `https` for TLS.

use std::fmt;

/// Address at which a member listens for its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerUrl {
    /// Whether connections use TLS.
    pub tls: bool,
    /// Host name, or address without brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

/// The text is not a peer URL.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("peer URL must have the form http://host:port or https://host:port: url={0:?}")]
pub struct UrlError(pub String);

impl PeerUrl {
    /// Parses `http://host:port` or `https://host:port`.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let malformed = || UrlError(text.to_owned());
        let (tls, rest) = match text.strip_prefix("https://") {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix("http://").ok_or_else(malformed)?),
        };
        let (host, port) = rest.rsplit_once(':').ok_or_else(malformed)?;
        let (host, bracketed) = match host.strip_prefix('[') {
            Some(v6) => (v6.strip_suffix(']').ok_or_else(malformed)?, true),
            None => (host, false),
        };
        let odd = |c: char| c.is_control() || c.is_whitespace() || "/?#@[]".contains(c);
        if host.is_empty() || host.contains(odd) || host.contains(':') != bracketed {
            return Err(malformed());
        }
        let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(malformed)?;
        Ok(Self { tls, host: host.to_owned(), port })
    }
}

impl fmt::Display for PeerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        if self.host.contains(':') {
            write!(f, "{scheme}://[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{scheme}://{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_round_trips() {
        for text in ["http://localhost:2380", "https://10.0.0.1:1", "http://[::1]:2380", "https://[::1]:2380"]
        {
            assert_eq!(PeerUrl::parse(text).expect(text).to_string(), text);
        }
    }

    #[test]
    fn invalid_peer_urls_are_refused() {
        let odd =
            ["http://a", "http://a:1/", "ftp://a:1", "a:1", "http://::1:5", "", "http://:1", "http://[a]:1"];
        for text in odd.into_iter().chain(["http://a:0", "https://a:65536", "http://a b:1", "http://u@a:1"]) {
            assert_eq!(PeerUrl::parse(text), Err(UrlError(text.to_owned())), "{text}");
        }
    }
}
