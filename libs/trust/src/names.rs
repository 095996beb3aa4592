//! The names in a certificate, and the constraints that an authority puts on them.

use std::mem::discriminant;
use std::net::IpAddr;

use rustls::CertificateError;
use x509_parser::asn1_rs::{BmpString, Tag};
use x509_parser::prelude::{GeneralName, X509Certificate};

use crate::chain::require;
use crate::error::refusal;

/// Most comparisons of a name with a constraint, for one authority.
const COMPARISONS_MAX: usize = 250_000;

const IPV4_BYTES: usize = 4;
const IPV6_BYTES: usize = 16;

/// Returns the common name of the subject: empty if there is none, the last if there are several, and `None` if it is
/// malformed.
pub fn common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let Some(name) = certificate.subject().iter_common_name().last() else { return Some(String::new()) };
    match name.attr_value().tag() {
        // Go reads this type as Latin-1.
        Tag::T61String => Some(name.as_slice().iter().copied().map(char::from).collect()),
        Tag::BmpString => BmpString::try_from(name.attr_value().clone()).ok().map(|name| name.string()),
        _ => name.as_str().ok().map(str::to_owned),
    }
}

/// Returns the host names and IP addresses of a certificate, for logs.
pub fn hosts(certificate: &X509Certificate<'_>) -> Vec<String> {
    let host = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => address(bytes).map(|address| address.to_string()),
        _ => None,
    };
    alternative_names(certificate).iter().filter_map(host).collect()
}

/// Returns whether a certificate is valid for a host name or an IP address, given without brackets. Only the subject
/// alternative names count, never the common name.
pub fn covers(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let ip = host.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    let relative = host.strip_suffix('.').unwrap_or(host);
    alternative_names(certificate).iter().any(|name| match (name, ip) {
        (GeneralName::IPAddress(bytes), Some(_)) => address(bytes) == ip,
        (GeneralName::DNSName(name), None) if is_domain(relative) => {
            name.eq_ignore_ascii_case(host)
                || name.eq_ignore_ascii_case(relative)
                || is_wildcard_for(name, relative)
        }
        _ => false,
    })
}

pub(crate) fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    match certificate.subject_alternative_name() {
        Ok(Some(names)) => &names.value.general_names,
        _ => &[],
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; IPV4_BYTES]>::try_from(bytes) {
        return Some(IpAddr::from(v4));
    }
    let v6 = <[u8; IPV6_BYTES]>::try_from(bytes).ok()?;
    Some(IpAddr::from(v6).to_canonical())
}

fn is_domain(name: &str) -> bool {
    name.split('.').all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// A wildcard stands for exactly one label, the first.
fn is_wildcard_for(pattern: &str, host: &str) -> bool {
    let Some(pattern_parent) = pattern.strip_prefix("*.") else { return false };
    let Some((_, host_parent)) = host.split_once('.') else { return false };
    pattern_parent.eq_ignore_ascii_case(host_parent)
}

/// Checks the alternative names of the certificates below an authority against its name constraints.
pub(crate) fn check_constraints(
    issuer: &X509Certificate<'_>,
    below: &[&X509Certificate<'_>],
) -> Result<(), CertificateError> {
    let Some(found) = issuer.name_constraints().map_err(|_| CertificateError::BadEncoding)? else {
        return Ok(());
    };
    let permitted: Vec<_> = found.value.permitted_subtrees.iter().flatten().map(|tree| &tree.base).collect();
    let excluded: Vec<_> = found.value.excluded_subtrees.iter().flatten().map(|tree| &tree.base).collect();
    let count = permitted.len() + excluded.len();

    let can_apply = |base: &&GeneralName<'_>| match base {
        // A network is an address and its mask.
        GeneralName::IPAddress(network) => network.len() == 2 * IPV4_BYTES || network.len() == 2 * IPV6_BYTES,
        GeneralName::Invalid(..) => false,
        _ => is_constrained(base) || !found.critical,
    };
    require(
        count > 0 && permitted.iter().chain(&excluded).all(can_apply),
        "its name constraints are malformed or of an unsupported type",
    )?;

    let names = below.iter().flat_map(|certificate| alternative_names(certificate));
    let comparisons = names.clone().count().saturating_mul(count);
    require(comparisons <= COMPARISONS_MAX, "it has too many name constraints")?;

    for name in names.filter(|name| is_constrained(name)) {
        let has_same_type = |base: &&&GeneralName<'_>| discriminant(**base) == discriminant(name);
        let mut bases = permitted.iter().filter(has_same_type).peekable();
        let is_permitted = bases.peek().is_none() || bases.any(|base| is_within(name, base) == Some(true));
        let is_excluded = excluded.iter().filter(has_same_type).any(|base| match (name, base) {
            (GeneralName::DNSName(name), GeneralName::DNSName(base)) if is_wildcard_for(name, base) => true,
            _ => is_within(name, base) != Some(false),
        });
        let is_malformed = matches!(name, GeneralName::DNSName(name) if !is_domain(name));

        if is_malformed || !is_permitted || is_excluded {
            return Err(refusal(format!("its name constraints do not allow {name}")));
        }
    }
    Ok(())
}

/// Returns whether constraints on this type of name are enforced.
fn is_constrained(name: &GeneralName<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    matches!(name, DNSName(_) | IPAddress(_) | RFC822Name(_) | URI(_))
}

/// Returns whether a name is in the subtree of a constraint; `None` if the name is malformed.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Option<bool> {
    match (name, base) {
        (GeneralName::DNSName(name), GeneralName::DNSName(base)) => is_in_domain(name, base),
        (GeneralName::IPAddress(bytes), GeneralName::IPAddress(base)) => {
            // An IPv4 address in IPv6 form covers the IPv4 host, so the constraints for IPv4 apply.
            let bytes = if address(bytes)?.is_ipv4() { &bytes[bytes.len() - IPV4_BYTES..] } else { bytes };
            let (network, mask) = base.split_at(base.len() / 2);
            if bytes.len() != network.len() {
                return Some(false);
            }
            Some((0..bytes.len()).all(|at| bytes[at] & mask[at] == network[at] & mask[at]))
        }
        (GeneralName::RFC822Name(name), GeneralName::RFC822Name(base)) => {
            let (user, domain) = name.rsplit_once('@')?;
            match base.rsplit_once('@') {
                Some((only, base)) => Some(user == only && domain.eq_ignore_ascii_case(base)),
                None => is_in_domain(domain, base),
            }
        }
        (GeneralName::URI(name), GeneralName::URI(base)) => {
            let (_, after_scheme) = name.split_once("://")?;
            let authority = after_scheme.split(['/', '?', '#']).next()?;
            let host_and_port = authority.rsplit('@').next()?;
            let host = host_and_port.split(':').next()?;
            is_in_domain(host, base)
        }
        _ => None,
    }
}

/// A base that starts with a dot contains only its subdomains, and an empty one contains all names.
fn is_in_domain(name: &str, base: &str) -> Option<bool> {
    let name = name.to_ascii_lowercase();
    let base = base.to_ascii_lowercase();
    if !is_domain(&name) {
        return None;
    }

    let ends_at_label = |rest: &str| rest.is_empty() || rest.ends_with('.') || base.starts_with('.');
    Some(base.is_empty() || name.strip_suffix(&base).is_some_and(ends_at_label))
}
