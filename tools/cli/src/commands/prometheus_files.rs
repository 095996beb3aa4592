//! The files of `service add --prometheus`, with which Prometheus monitors a cluster.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use folkmoot_client::Client;
use folkmoot_proto::etcdserverpb::MemberListRequest;
use serde_json::json;

use crate::failure::{Failure, Result};

pub const CONFIG: &str = "prometheus.yml";
const ALERTS: &str = include_str!("../../../../deploy/alerts.yaml");
const PUBLIC_MODE: u32 = 0o644;
const SECRET_MODE: u32 = 0o600;

/// A folder with all files but the token.
pub struct PrometheusFiles(PathBuf);

impl PrometheusFiles {
    /// Replaces the members and the CA, which Prometheus reads again by itself. Keeps the files that an operator edits.
    pub async fn write(folder: &Path, store: &Client, authorities: Option<&[u8]>) -> Result<Self> {
        let members = store.messages().member_list(MemberListRequest { linearizable: true }).await?.members;
        let urls = members.iter().filter_map(|member| member.client_urls.first()?.split_once("://"));
        let (schemes, targets): (Vec<_>, Vec<_>) = urls.unzip();

        let files = Self(folder.to_owned());
        files.replace("members.json", &format!("{}\n", json!([{ "targets": targets }])), PUBLIC_MODE)?;
        if let Some(authorities) = authorities {
            files.replace("ca.pem", &folkmoot_tls::authorities_as_pem(authorities), PUBLIC_MODE)?;
        }

        let scheme = if schemes.contains(&"https") { "https" } else { "http" };
        for (name, text) in [("alerts.yaml", ALERTS), (CONFIG, &config(scheme, authorities.is_some()))] {
            if !folder.join(name).exists() {
                files.replace(name, text, PUBLIC_MODE)?;
            }
        }
        Ok(files)
    }

    pub fn set_token(&self, secret: &str) -> Result<()> {
        self.replace("token", secret, SECRET_MODE)
    }

    fn replace(&self, name: &str, text: &str, mode: u32) -> Result<()> {
        let path = self.0.join(name);
        let write = || -> io::Result<()> {
            fs::create_dir_all(&self.0)?;
            let mut draft = tempfile::NamedTempFile::new_in(&self.0)?;
            draft.write_all(text.as_bytes())?;
            draft.as_file().set_permissions(Permissions::from_mode(mode))?;
            Ok(draft.persist(&path).map(drop)?)
        };
        write().map_err(|error| {
            Failure::new(format!(
                "cannot write a file for Prometheus, choose another folder: {error}; path={}",
                path.display()
            ))
        })
    }
}

fn config(scheme: &str, has_ca: bool) -> String {
    let tls = if has_ca { "    tls_config: {ca_file: ca.pem}\n" } else { "" };
    format!(
        "\
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: folkmoot
    scheme: {scheme}
{tls}    authorization: {{credentials_file: token}}
    file_sd_configs:
      - files: [members.json]
"
    )
}
