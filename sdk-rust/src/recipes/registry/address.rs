//! The address of an instance. Callers put it into URLs and into the configurations of proxies.

use std::net::IpAddr;

/// The limits of DNS on a name, and on each part between its dots.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// Splits `host:port` or `[IPv6]:port`. Any other text is returned whole, with the port 0.
pub(super) fn split(address: &str) -> (String, u16) {
    let (host, port) = host_and_port(address).unwrap_or((address, 0));
    (host.to_owned(), port)
}

/// Parses `host:port` or `[IPv6]:port`; `None` for any other text, and for the port 0.
fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, digits) = address.rsplit_once(':')?;
    let port = digits.parse().ok()?;
    if port == 0 || digits.starts_with('+') {
        return None;
    }

    let is_ipv6 = host.contains(':');
    // An IPv6 address must have brackets, and no other host may.
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(bracketed) if is_ipv6 => Some((bracketed, port)),
        None if !is_ipv6 => Some((host, port)),
        _ => None,
    }
}

/// Returns whether `host` is the IP address of one machine, or a host name (RFC 1123, and underscores).
pub(super) fn is_callable(host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>().map(|address| address.to_canonical()) {
        return match address {
            // 0.0.0.0/8 means "this network", and is no destination.
            IpAddr::V4(ip) => !(ip.octets()[0] == 0 || ip.is_multicast() || ip.is_broadcast()),
            IpAddr::V6(ip) => !(ip.is_unspecified() || ip.is_multicast() || ip.is_unicast_link_local()),
        };
    }

    let name = host.strip_suffix('.').unwrap_or(host);
    name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label) && !ends_with_number(name)
}

/// Returns whether this is a valid part between the dots of a host name. It must not begin or end with a hyphen.
fn is_label(label: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && label.trim_matches('-') == label
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Returns whether the last label of a name is a decimal or hexadecimal number.
///
/// Resolvers read `0`, `10.1` and `0x0` as IP addresses. The id of a container can have twelve digits, so only numbers
/// of 32 bits count.
fn ends_with_number(name: &str) -> bool {
    let last = name.rsplit('.').next().unwrap_or(name).to_ascii_lowercase();
    match last.strip_prefix("0x") {
        Some(hex) => u32::from_str_radix(hex, 16).is_ok(),
        None => last.parse::<u32>().is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::recipes::registry::Instance;

    fn is_accepted(address: &str) -> bool {
        Instance::new("s", address).id("i").check().is_ok()
    }

    #[test]
    fn r_8_only_an_address_that_can_be_called_is_accepted() {
        for good in "h:1 10.0.0.1:65535 [::1]:80 a_b.example.:1 3com.example:1 912345678901:1".split(' ') {
            assert!(is_accepted(good), "{good}");
        }
        let bad = "::1 ::1:80 h h: :1 h:0 h:65536 h:+1 [h]:1 0.0.0.0:1 [::]:1 [::ffff:0.0.0.0]:1 0:1 0x0:1 [fe80::1]:1 \
                   224.0.0.1:1 255.255.255.255:1 1.2.3.256:1 *:1 a..b:1 -a:1 a;b:1 a\nb:1 http://h:1 u:p@h:1";
        for bad in bad.split(' ') {
            assert!(!is_accepted(bad), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn r_8_an_accepted_address_is_stored_unchanged_and_fits_a_url(
            address in r"\[?([a-c01]{1,2}|[.:]|::|[ -~\né]){1,4}\]?:[1-9][0-9]{0,4}",
        ) {
            if is_accepted(&address) {
                prop_assert_eq!(&Instance::new("s", &address).addr(), &address);
                let url: http::Uri = format!("http://{address}/").parse()?;
                prop_assert_eq!(format!("{}:{}", url.host().unwrap(), url.port().unwrap()), address);
            }
        }
    }
}
