//! Checks the files and addresses that the next start needs, while the member runs.
//!
//! Members share their mistakes, so a deleted file would otherwise show only when all of them fail to restart. The TLS
//! files, the data and the URLs of peers have their own checks: see [`crate::api::diagnostics`].

use std::io::{self, ErrorKind};
use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

use super::auth_file::AuthFile;
use crate::auth::issuers::Issuer;
use crate::auth::{Jwt, JwtOptions};
use crate::backup::{self, KeyDigest};
use crate::config::{ClusterFile, Config, ConfigFile, Password, STREAM_OUTPUTS, ServiceUrl, Settings};
use crate::counters::NextStart;
use crate::member::{NodeHandle, spawn_thread};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

type Outcome = Result<(), String>;

/// Starts a thread that keeps checking the files and addresses that the next start needs, until the member is dropped.
///
/// The thread works on copies of the settings, so that a file read that hangs does not keep the member alive.
pub(super) fn watch(node: &NodeHandle, backup_key: Option<KeyDigest>) -> io::Result<()> {
    let settings = Settings::clone(node.settings());
    let token_options = node.authenticator().jwt_options().cloned();
    let listed_voters = settings.config.cluster_file.as_ref().map(|file| file.listing.voters.clone());
    *node.counters().next_start.listed_voters.lock() = listed_voters;
    let results = Arc::downgrade(&node.counters().next_start);

    let work = move || {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            let Some(results) = results.upgrade() else { return };
            check_inputs(&settings.config, token_options.as_ref(), backup_key, &results);
            check_outputs(&settings, &results);
        }
    };
    spawn_thread("next-start", node.lifecycle().fatal_handler(), work, || {}).map(drop)
}

/// Loads each file with the function that the start uses.
fn check_inputs(
    config: &Config,
    token_options: Option<&JwtOptions>,
    backup_key: Option<KeyDigest>,
    results: &NextStart,
) {
    if let Some(ConfigFile { path, check }) = &config.file {
        results.record("--config-file", || loads(path, check));
    }
    if let Some(file) = &config.cluster_file {
        results.record("--cluster-file", || loads(&file.path, |_| follow_cluster_file(file, results)));
    }
    if let Some(path) = &config.auth_file {
        results.record("--auth-file", || loads(path, AuthFile::load));
    }
    if let Some(Password::File(path)) = &config.root_password {
        results.record("ETCD_ROOT_PASSWORD_FILE", || loads(path, |_| AuthFile::of(config)));
    }
    if let Some(path) = &config.issuers_file {
        results.record("--issuers-file", || loads(path, |path| Issuer::load_all(path, config)));
    }
    if let Some(options) = token_options {
        results.record("--auth-token", || Jwt::check_keys(options).map_err(|error| error.to_string()));
    }

    if let Some(path) = &config.backups.key_file
        && let Some(in_use) = backup_key
    {
        results.record("--backup-key-file", || loads(path, |path| backup::check_key(path, in_use)));
    }
    if let Some(path) = backup::ca_bundle(&config.backups) {
        let load = |path: &Path| folkmoot_tls::https_config(backup::CA_BUNDLE, Some(path));
        results.record(backup::CA_BUNDLE, || loads(&path, load));
    }
}

/// Reads the cluster file again, and takes over its list of voters.
fn follow_cluster_file(file: &ClusterFile, results: &NextStart) -> Outcome {
    let listing = (file.read)(&file.path)?;
    if listing.token != file.listing.token {
        return Err(format!(
            "the file is from another cluster: put this cluster's back; path={}",
            file.path.display()
        ));
    }
    listing
        .check_follows(file.listing.checksum())
        .map_err(|reason| format!("{reason}; put the current one back; path={}", file.path.display()))?;
    *results.listed_voters.lock() = Some(listing.voters);
    Ok(())
}

/// Checks the places that a start writes to or listens at, without changing them.
fn check_outputs(settings: &Settings, results: &NextStart) {
    let config = &settings.config;
    results.record("--data-dir", || writable(&config.data_dir));
    results.record("--wal-dir", || config.wal_dir.as_deref().map_or(Ok(()), writable));
    results.record("--audit-log", || config.audit_log.as_deref().map_or(Ok(()), writable));
    let log_files = config.log_outputs.iter().filter(|name| !STREAM_OUTPUTS.contains(&name.as_str()));
    results.record("--log-outputs", || log_files.map(Path::new).try_for_each(writable));

    for (setting, urls) in [
        ("--listen-client-urls", &settings.listen_client),
        ("--listen-client-http-urls", &settings.listen_client_http),
        ("--listen-metrics-urls", &settings.listen_metrics),
        ("--listen-peer-urls", &settings.listen_peer),
    ] {
        results.record(setting, || urls.iter().try_for_each(bindable));
    }
}

/// Checks that `load` accepts the file at `path`. A pipe or a device passes unread.
fn loads<T, E: ToString>(path: &Path, load: impl FnOnce(&Path) -> Result<T, E>) -> Outcome {
    // A pipe has its content only once, and the next start gets a new one.
    let is_stream = path.metadata().is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir());
    if is_stream {
        return Ok(());
    }
    load(path).map(drop).map_err(|error| error.to_string())
}

/// Checks that a path can be written, or else created in its directory.
fn writable(path: &Path) -> Outcome {
    let may_write = |path: &Path| accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS);
    let result = match may_write(path) {
        Err(Errno::NOENT) => may_write(&path.with_file_name(".")),
        result => result,
    };
    result.map_err(|error| format!("cannot write: {error}; path={}", path.display()))
}

/// Checks that this machine still has the address of `url`. A listener stays open after its address has gone.
fn bindable(url: &ServiceUrl) -> Outcome {
    let Some(ip) = url.bind_ip() else { return Ok(()) };
    if url.is_unix() || ip.is_unspecified() || ip.is_loopback() {
        return Ok(());
    }

    match UdpSocket::bind((ip, 0)) {
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
            Err(format!("this machine no longer has the address; url={url}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_file_may_be_missing_but_not_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(writable(&dir.path().join("log")), Ok(()));
        assert!(writable(&dir.path().join("gone/log")).is_err());
    }

    #[test]
    fn a_stream_is_not_read_again() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(loads(Path::new("/dev/null"), AuthFile::load), Ok(()));
        assert!(loads(dir.path(), AuthFile::load).is_err());
    }
}
