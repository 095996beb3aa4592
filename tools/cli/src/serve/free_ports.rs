//! The flags with which `dev` can run beside another store or agent. They cover all that is taken, because whatever has
//! one of the default ports usually has several.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

use folkmoot_server::DataDir;

/// Each candidate is followed by the ports for peers and for the agent's listeners.
const CLIENT_PORTS: [u16; 5] = [2479, 2579, 2679, 2779, 2879];
const MEMBER_PORT_COUNT: u16 = 2;
const AGENT_LISTENERS: [(&str, u16); 3] =
    [("--dns-listen", 8600), ("--http-listen", 8500), ("--xds-listen", 8502)];
const PORT_COUNT: u16 = MEMBER_PORT_COUNT + AGENT_LISTENERS.len() as u16;

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

fn first_free() -> Option<u16> {
    CLIENT_PORTS.into_iter().find(|first| (*first..first + PORT_COUNT).all(is_free))
}

/// Returns the flags that move the member, and also its data directory and its agent if they are taken.
pub fn for_member(data_dir: &Path) -> Option<String> {
    let first = first_free()?;
    let [client, peer] = [first, first + 1].map(|port| format!("http://127.0.0.1:{port}"));
    let mut flags = vec![format!(
        "--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
    )];

    // This fails while another process has the directory's lock.
    if DataDir::looks_used(data_dir) && DataDir::was_used(data_dir).is_err() {
        flags.push(format!("--data-dir {first}.folkmoot"));
    }
    flags.extend(for_agent());
    Some(flags.join(" "))
}

/// Returns the flags that move the agent, if one of its default ports is taken.
pub fn for_agent() -> Option<String> {
    if AGENT_LISTENERS.iter().all(|(_, port)| is_free(*port)) {
        return None;
    }
    let ports = first_free()? + MEMBER_PORT_COUNT..;
    let flags = AGENT_LISTENERS.iter().zip(ports).map(|((flag, _), port)| format!("{flag} 127.0.0.1:{port}"));
    Some(Vec::from_iter(flags).join(" "))
}
