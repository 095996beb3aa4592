//! The command that `member add` prints for the new member.

use folkmoot_diagnosis::CLUSTER_FILE;
use folkmoot_proto::etcdserverpb::Diagnostics;
use folkmoot_server::config::ServiceUrl;
use folkmoot_text::shell_word;

use crate::settings::cluster_file::Address;

/// Where the members of a cluster get their certificates for each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerCertificates {
    ClusterFile,
    SelfSigned,
    /// From an operator's CA, if they use TLS at all.
    Files,
}

impl PeerCertificates {
    pub fn of(member: &Diagnostics) -> Self {
        if member.settings.iter().any(|setting| setting.flag == CLUSTER_FILE) {
            Self::ClusterFile
        } else if member.tls.iter().any(|tls| tls.purpose == "peer" && tls.authority.is_none()) {
            Self::SelfSigned
        } else {
            Self::Files
        }
    }
}

/// Returns an instruction, and the command that starts the member `name`. `all` is its `--initial-cluster`.
pub fn start_lines(
    name: &str,
    peer_urls: &[String],
    all: &str,
    certificates: PeerCertificates,
) -> Vec<String> {
    let parsed = Vec::from_iter(peer_urls.iter().filter_map(|url| ServiceUrl::parse(url).ok()));
    // A listener needs an IP address.
    let for_listening = |url: &ServiceUrl| match url.bind_ip() {
        Some(_) => url.to_string(),
        None => ServiceUrl { host: "0.0.0.0".into(), ..url.clone() }.to_string(),
    };
    let command = format!(
        "  folkmoot serve --name {} --initial-advertise-peer-urls {} --listen-peer-urls {} --initial-cluster {}",
        shell_word(name),
        shell_word(&peer_urls.join(",")),
        shell_word(&Vec::from_iter(parsed.iter().map(for_listening)).join(",")),
        shell_word(all),
    );

    let plain = "Start it with an empty data directory, and with its own client URLs:";
    let existing = format!("{command} --initial-cluster-state existing");
    match (parsed.iter().find(|url| url.is_secure()), certificates) {
        (None, _) => vec![plain.into(), existing],
        (Some(_), PeerCertificates::SelfSigned) => vec![plain.into(), format!("{existing} --peer-auto-tls")],
        (Some(_), PeerCertificates::Files) => {
            let [certificate, key] = ["pem", "key"].map(|kind| shell_word(&format!("{name}-peer.{kind}")));
            vec![
                "Start it with an empty data directory, its own peer certificate, and the others' flags for clients:".into(),
                format!(
                    "{existing} --peer-cert-file {certificate} --peer-key-file {key} --peer-trusted-ca-file \
                     members-ca.pem --peer-client-cert-auth"
                ),
            ]
        }
        (Some(url), PeerCertificates::ClusterFile) => {
            let address = Address::beside_peer_port(&url.host, url.port);
            vec![
                "Start it with an empty data directory and a copy of the cluster file; a learner promotes itself:".into(),
                format!(
                    "{command} --listen-client-urls {} --advertise-client-urls {} --cluster-file cluster.yaml",
                    shell_word(&address.for_listening().client_url()),
                    shell_word(&address.client_url()),
                ),
                format!("To list it in that file, run: folkmoot cluster add {}", shell_word(&format!("{name}={address}"))),
            ]
        }
    }
}
