//! The records of `NODE.node`, and aliases for host names. Performs no I/O.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;

use super::response::{QUESTION_NAME, Response, Section, encode_name};
use super::zone::{Subject, add_addresses, is_requested};
use crate::catalog::{Entry, Namespace, is_label};
use crate::details::Details;

const NAME_BYTES_MAX: usize = 253;
/// A TXT record consists of strings of at most this length.
const STRING_BYTES_MAX: usize = 255;

/// Adds the address or the meta data of a node, whatever its health, and returns the response code.
pub fn answer(
    namespace: &Namespace,
    name: &str,
    kind: RecordType,
    response: &mut Response,
    admits: &mut dyn FnMut(Subject) -> bool,
) -> ResponseCode {
    let entry = match find(namespace, name, admits) {
        Ok(entry) => entry,
        Err(code) => return code,
    };
    let details = Details::of(&entry.instance);
    let host = details.address_of_node(&entry.instance);

    match host.parse::<IpAddr>() {
        Ok(ip) => add_addresses(response, kind, [ip.to_canonical()].into_iter()),
        Err(_) if kind == RecordType::TXT => {}
        Err(_) => return add_alias(response, kind, host, entry.ip.filter(|_| host == entry.instance.host)),
    }
    if matches!(kind, RecordType::TXT | RecordType::ANY) {
        for (key, value) in details.node.shown_meta() {
            add_text(response, &if key.starts_with("rfc1035-") { value } else { format!("{key}={value}") });
        }
    }
    ResponseCode::NoError
}

/// Returns the record of a node, or else an instance whose host has that name.
fn find(
    namespace: &Namespace,
    name: &str,
    admits: &mut dyn FnMut(Subject) -> bool,
) -> Result<Arc<Entry>, ResponseCode> {
    if !is_host_name(name) {
        return Err(ResponseCode::NXDomain);
    }

    let mut is_certain = namespace.view.borrow().is_ready;
    if let Some(nodes) = &namespace.nodes {
        nodes.touch(name);
        let view = nodes.view.borrow();
        // On demand, the view keeps a record that the agent may no longer read.
        let is_frozen = view.is_denied && view.followed(name).is_some_and(|one| one.stale_since.is_some());
        if !is_frozen && let Some(record) = view.service(name).and_then(|service| service.node_record()) {
            return Ok(record.clone());
        }
        if view.is_denied {
            is_certain = false;
        } else if !view.can_answer(name) {
            admits(Subject::Unread(nodes, name));
            is_certain = false;
        }
    }

    let instance = namespace.view.borrow().instance_on(name).cloned();
    instance.ok_or(if is_certain { ResponseCode::NXDomain } else { ResponseCode::ServFail })
}

fn is_host_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.split_terminator('.').all(is_label)
}

/// Adds a CNAME record, and returns the response code. Also adds the address of the host if it is known, because a stub
/// resolver follows no alias.
pub fn add_alias(response: &mut Response, kind: RecordType, host: &str, ip: Option<IpAddr>) -> ResponseCode {
    if !is_host_name(host) {
        return ResponseCode::ServFail;
    }

    let target = encode_name(host);
    let mut added = response.add(Section::Answer, QUESTION_NAME, RecordType::CNAME, &[&target]);
    if let Some(ip) = ip.filter(|ip| added.is_some() && is_requested(kind, *ip)) {
        added = response.add_address(Section::Answer, &target, ip);
    }
    response.metadata.truncation |= added.is_none();
    ResponseCode::NoError
}

fn add_text(response: &mut Response, text: &str) {
    let mut data = Vec::new();
    for string in text.as_bytes().chunks(STRING_BYTES_MAX) {
        data.push(string.len() as u8);
        data.extend(string);
    }
    if data.is_empty() {
        data.push(0);
    }
    response.metadata.truncation |=
        response.add(Section::Answer, QUESTION_NAME, RecordType::TXT, &[&data]).is_none();
}
