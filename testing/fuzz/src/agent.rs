//! The agent's decoders of DNS queries and of registrations.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use folkmoot_agent::catalog::Catalog;
use folkmoot_agent::checks::Probe;
use folkmoot_agent::definition::{Check, CheckKind, Definition, ServiceFile, Syntax};
use folkmoot_agent::dns::{Transport, Zone};
use folkmoot_client::recipes::registry::Instance;
use hickory_proto::op::Message;

static ZONE: LazyLock<Zone> = LazyLock::new(|| {
    let hosts = (1..20).flat_map(|n| [format!("10.0.0.{n}"), format!("[fd00::{n}]"), format!("host{n}.")]);
    let instances =
        hosts.map(|host| Instance::new("a", format!("{host}:80")).id(host).tag("t").port_named("p", 1));
    let catalog = Catalog::new(&["n".into(), "m".into()]);
    catalog.default_namespace().view.send_modify(|view| {
        view.replace(1, instances.collect());
        view.is_ready = true;
    });
    Zone::new("f", catalog)
});

/// A response is well-formed, fits the client's buffer and echoes the question. It gets no response itself, so that two
/// agents cannot be made to answer each other for ever.
pub fn dns_query(data: &[u8]) {
    for transport in [Transport::Udp, Transport::Tcp] {
        let respond = |bytes: &[u8]| ZONE.respond(bytes, Ipv4Addr::LOCALHOST.into(), transport);
        let Some(bytes) = respond(data) else { return };
        let response = Message::from_vec(&bytes).expect("the response is well-formed");
        assert!(
            bytes[..2] == data[..2] && !response.metadata.recursion_available && respond(&bytes).is_none()
        );
        if response.queries.is_empty() {
            assert!(bytes.len() <= data.len());
        } else {
            let query = Message::from_vec(data).expect("an answered query is well-formed");
            assert_eq!(response.queries, query.queries);
            assert!(transport == Transport::Tcp || bytes.len() <= query.max_payload().into());
        }
    }
}

/// An accepted request has no command, and is read back from the data directory unchanged. A comment changes nothing
/// in a file in HCL.
pub fn agent_registration(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let parse = |text: String| ServiceFile::parse(&text, Syntax::Hcl).ok();
    assert_eq!(parse(format!("service {{ {text} }}")), parse(format!("service {{ # \" }}\n{text} }}")));

    let mut checks: Vec<_> = Check::from_request(data).into_iter().map(|(_, check)| check).collect();
    if let Ok(definition) = Definition::from_request(data) {
        let saved = serde_json::to_vec(&definition).expect("it can be saved");
        assert_eq!(serde_json::from_slice::<Definition>(&saved).expect("it can be read"), definition);
        assert!(
            !definition.instance.host.contains(['\n', ' ', ';', '/'])
                && !definition.instance.service.contains('/')
        );
        checks.extend(definition.checks);
    }
    for check in checks {
        assert!(!matches!(check.kind, CheckKind::Probe(probe, _) if matches!(*probe, Probe::Command(_))));
    }
}
