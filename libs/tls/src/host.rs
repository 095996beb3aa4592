//! The rule for the `Host` header, which members, agents and the console share. It performs no I/O.
//!
//! A web page can point its own domain at a server (DNS rebinding). The browser then treats the server as part of that
//! page, and only the name in `Host` shows the difference.

use std::net::IpAddr;

/// Returns the host of `host:port` or `[ipv6]:port`. An IPv6 address without brackets stays whole.
pub fn without_port(authority: &str) -> &str {
    if let Some((ipv6, _)) = authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return ipv6;
    }
    match authority.split_once(':') {
        Some((host, port)) if !port.contains(':') => host,
        _ => authority,
    }
}

/// Returns whether `host` is an IP address, a name of loopback, or one of the operator's `names`. Only under such a
/// name is a web page the server's own.
pub fn is_own(host: &str, names: &[String]) -> bool {
    host.parse::<IpAddr>().is_ok()
        || host.rsplit('.').next().is_some_and(|top| top.eq_ignore_ascii_case("localhost"))
        || names.iter().any(|name| name.eq_ignore_ascii_case(host))
}

/// Like [`is_own`], but also accepts a name without a dot, such as that of a Compose service. Nobody can register such
/// a name in the public DNS, though a neighbour on the local network may answer for it.
pub fn is_local(host: &str, names: &[String]) -> bool {
    !host.contains('.') || is_own(host, names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_own_local_or_foreign_in_any_case_and_with_any_port() {
        let names = ["Own.example".to_owned()];
        let own = "localhost a.localhost 127.0.0.1 10.0.0.5 [::1] [::ffff:10.0.0.5] own.example";
        let local = "consul etcd shop_consul-1";
        let foreign = "evil.example evil. consul.evil.example localhost.evil.example 127.0.0.1.evil.example \
                       xown.example a.own.example evil.xlocalhost";

        for (hosts, expected) in [(own, (true, true)), (local, (false, true)), (foreign, (false, false))] {
            for name in hosts.split(' ').flat_map(|name| [name.to_owned(), name.to_uppercase()]) {
                for authority in ["", ":", ":8500"].map(|port| format!("{name}{port}")) {
                    let host = without_port(&authority);
                    assert_eq!((is_own(host, &names), is_local(host, &names)), expected, "{authority}");
                }
            }
        }
    }
}
