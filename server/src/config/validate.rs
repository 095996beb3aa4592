//! Validates the settings in the same order as etcd, and with the same error messages.

use std::time::Duration;

use folkmoot_core::limits;
use folkmoot_text::parse_duration;

use super::discovery::Discovery;
use super::gates::Gate;
use super::url::ServiceUrl;
use super::{
    AutoCompaction, ClusterState, Config, LISTEN_CLIENT_URL_DEFAULT, LISTEN_PEER_URL_DEFAULT,
    QUOTA_BYTES_DEFAULT, Settings,
};

/// Reason why the settings are invalid. It names the flag to change.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);

/// Longest election timeout, as in etcd.
const ELECTION_MS_MAX: u64 = 50_000;
/// Fewest heartbeats per election timeout, as in etcd.
const HEARTBEATS_PER_ELECTION_MIN: u64 = 5;
/// The timeout of a request is this plus two election timeouts, as in etcd.
const REQUEST_TIMEOUT_BASE: Duration = Duration::from_secs(5);
/// Value of `--warning-apply-duration` if it is zero.
const WARNING_APPLY_DURATION_DEFAULT: Duration = Duration::from_millis(100);
/// Most threads that serve clients, even if more are requested.
const RUNTIME_THREADS_MAX: usize = 64;
/// Values of `--log-outputs` that are not files. Under systemd, standard error is connected to the journal.
pub(crate) const STREAM_OUTPUTS: [&str; 4] = ["default", "stderr", "stdout", "systemd/journal"];
/// Upper bound of `--max-request-bytes`. A log segment must have room for two of the largest requests.
pub const REQUEST_BYTES_MAX: usize = limits::WAL_SEGMENT_BYTES / 2;

pub(super) fn refuse<T>(text: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError(text.into()))
}

impl Config {
    /// Checks all settings, without access to disk or network.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<Settings, ConfigError> {
        self.feature_gates.check_spellings().map_err(ConfigError)?;
        self.check_log_outputs()?;

        let listen_peer = bindable("--listen-peer-urls", &self.listen_peer_urls)?;
        let listen_client = bindable("--listen-client-urls", &self.listen_client_urls)?;
        let listen_client_http = bindable("--listen-client-http-urls", &self.listen_client_http_urls)?;
        let listen_metrics = bindable("--listen-metrics-urls", &self.listen_metrics_urls)?;
        let advertise_peer = self.advertised_peer_urls()?;
        let advertise_client = self.advertised_client_urls()?;

        let cluster_state = match self.initial_cluster_state.as_str() {
            "new" => ClusterState::New,
            "existing" => ClusterState::Existing,
            "auto" => ClusterState::Auto,
            other => return refuse(format!("unexpected clusterState {other:?}")),
        };
        self.check_discovery()?;
        self.check_timing()?;
        let auto_compaction = self.read_auto_compaction()?;
        self.check_gates()?;
        self.tls_protocol.check().map_err(|error| ConfigError(error.to_string()))?;
        self.check_bounds()?;
        self.limits.check()?;
        self.tracing.check()?;
        self.backups.url()?;

        let settings = Settings {
            listen_client,
            listen_client_http,
            listen_metrics,
            advertise_client,
            listen_peer,
            advertise_peer,
            cluster_state,
            initial_corrupt_check: self.feature_gates.is_on(Gate::InitialCorruptCheck),
            auto_compaction,
            quota_bytes: match self.quota_backend_bytes {
                0 => Some(QUOTA_BYTES_DEFAULT as u64),
                // A negative value disables the quota.
                bytes => u64::try_from(bytes).ok(),
            },
            warning_apply_duration: match self.warning_apply_duration {
                Duration::ZERO => WARNING_APPLY_DURATION_DEFAULT,
                duration => duration,
            },
            request_timeout: REQUEST_TIMEOUT_BASE + 2 * Duration::from_millis(self.election_ms),
            runtime_threads: match self.runtime_threads {
                0 => runtime_threads_default(),
                count => count.min(RUNTIME_THREADS_MAX),
            },
            config: self.clone(),
        };
        settings.check_listeners()?;
        Ok(settings)
    }

    fn advertised_peer_urls(&self) -> Result<Vec<String>, ConfigError> {
        let flag = "--initial-advertise-peer-urls";
        if self.initial_advertise_peer_urls.is_empty() {
            return Ok(vec![LISTEN_PEER_URL_DEFAULT.into()]);
        }
        advertised(flag, &self.initial_advertise_peer_urls, "\"host:port\"")
    }

    /// Returns the checked `--advertise-client-urls`. An empty list means that the URLs of the listeners are published.
    fn advertised_client_urls(&self) -> Result<Vec<String>, ConfigError> {
        let flag = "--advertise-client-urls";
        if self.advertise_client_urls.is_empty() {
            let free_port = |text: &String| ServiceUrl::parse(text).is_ok_and(|url| url.port == 0);
            // Port 0 is exempt, because the operator cannot know in advance which URL to advertise.
            if self.listen_client_urls != [LISTEN_CLIENT_URL_DEFAULT]
                && !self.listen_client_urls.iter().all(free_port)
            {
                return refuse(format!("{flag} is required when --listen-client-urls is set explicitly"));
            }
            return Ok(Vec::new());
        }

        let form = r#"in the format "host:port", "unix:/path/to/socket" or "unixs:/path/to/socket""#;
        advertised(flag, &self.advertise_client_urls, form)
    }

    fn check_timing(&self) -> Result<(), ConfigError> {
        let heartbeat = self.heartbeat_ms;
        let election = self.election_ms;
        if heartbeat == 0 {
            return refuse(format!("--heartbeat-interval must be >0 (set to {heartbeat}ms)"));
        }
        if election == 0 {
            return refuse(format!("--election-timeout must be >0 (set to {election}ms)"));
        }
        if heartbeat.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) > election {
            return refuse(format!(
                "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
            ));
        }
        if election > ELECTION_MS_MAX {
            return refuse(format!(
                "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
            ));
        }
        Ok(())
    }

    fn read_auto_compaction(&self) -> Result<AutoCompaction, ConfigError> {
        let retention = self.auto_compaction_retention.trim();
        match self.auto_compaction_mode.as_str() {
            "revision" => match retention.parse::<i64>() {
                Ok(count) if count > 0 => Ok(AutoCompaction::Revision(count)),
                Ok(_) => Ok(AutoCompaction::Off),
                Err(_) => refuse(format!("error parsing CompactionRetention: invalid number {retention:?}")),
            },
            "periodic" => match parse_period(retention) {
                Some(Duration::ZERO) => Ok(AutoCompaction::Off),
                Some(period) => Ok(AutoCompaction::Periodic(period)),
                None => refuse(format!("error parsing CompactionRetention: invalid duration {retention:?}")),
            },
            "" => refuse("undefined auto-compaction-mode"),
            other => refuse(format!("unknown auto-compaction-mode {other:?}")),
        }
    }

    fn check_log_outputs(&self) -> Result<(), ConfigError> {
        if self.log_outputs.len() > 1 && self.log_outputs.iter().any(|name| name == "default") {
            return refuse("multi logoutput for \"default\" is not supported yet");
        }

        let files = self.log_outputs.iter().filter(|name| !STREAM_OUTPUTS.contains(&name.as_str()));
        if self.enable_log_rotation && files.count() != 1 {
            return refuse(
                "--log-outputs requires a single file path when --log-rotate-config-json is defined",
            );
        }
        Ok(())
    }

    fn check_discovery(&self) -> Result<(), ConfigError> {
        let Discovery { token, endpoints, srv, cert, key, user, password, .. } = &self.discovery;
        let sources = [!self.initial_cluster.is_empty(), !srv.is_empty(), !endpoints.is_empty()];
        if sources.into_iter().filter(|is_given| *is_given).count() > 1 {
            return refuse(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                 \"discovery-endpoints\" or \"discovery-srv\"",
            );
        }

        if token.is_empty() != endpoints.is_empty() {
            return refuse("both --discovery-token and --discovery-endpoints must be set");
        }
        if cert.is_some() != key.is_some() {
            return refuse("--discovery-cert and --discovery-key belong together: one of them is missing");
        }
        if user.is_empty() && !password.is_empty() {
            return refuse("--discovery-password needs --discovery-user");
        }
        if !user.is_empty() && !user.contains(':') && password.is_empty() {
            return refuse(
                "--discovery-user needs a password: append it after a colon, or set --discovery-password",
            );
        }
        Ok(())
    }

    fn check_gates(&self) -> Result<(), ConfigError> {
        let is_on = |gate| self.feature_gates.is_on(gate);
        if is_on(Gate::LeaseCheckpointPersist) && !is_on(Gate::LeaseCheckpoint) {
            return refuse(
                "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
            );
        }
        Ok(())
    }

    fn check_bounds(&self) -> Result<(), ConfigError> {
        if self.max_request_bytes == 0 || self.max_request_bytes > REQUEST_BYTES_MAX {
            return refuse(format!(
                "--max-request-bytes must be between 1 and {REQUEST_BYTES_MAX} (set to {})",
                self.max_request_bytes
            ));
        }
        if self.max_txn_ops == 0 {
            return refuse("--max-txn-ops must be >0 (set to 0)");
        }
        if self.max_concurrent_streams == 0 {
            return refuse("--max-concurrent-streams must be >0 (set to 0)");
        }
        Ok(())
    }
}

/// Parses a retention period: a duration, or a number of hours. An empty text and a negative number mean zero.
fn parse_period(text: &str) -> Option<Duration> {
    const HOUR_SECONDS: u64 = 3600;
    match text.parse::<i64>() {
        Ok(hours) if hours <= 0 => Some(Duration::ZERO),
        Ok(hours) => hours.cast_unsigned().checked_mul(HOUR_SECONDS).map(Duration::from_secs),
        Err(_) if text.is_empty() => Some(Duration::ZERO),
        Err(_) => parse_duration(text),
    }
}

fn parse_url(flag: &str, text: &str) -> Result<ServiceUrl, ConfigError> {
    ServiceUrl::parse(text)
        .or_else(|error| refuse(format!("invalid value \"{text}\" for flag {flag}: {error}")))
}

/// Parses and normalizes URLs that are published. Rejects an empty host, with `form` as the expected syntax.
fn advertised(flag: &str, urls: &[String], form: &str) -> Result<Vec<String>, ConfigError> {
    let check = |text: &String| match parse_url(flag, text)? {
        url if url.host.is_empty() => {
            refuse(format!("{flag} \"{text}\" must be {form} (unexpected empty host ({text}))"))
        }
        url => Ok(url.to_string()),
    };
    urls.iter().map(check).collect()
}

/// Parses the URLs of listeners. Each needs a socket path, an IP address, `localhost` or an empty host.
fn bindable(flag: &str, urls: &[String]) -> Result<Vec<ServiceUrl>, ConfigError> {
    let check = |text: &String| match parse_url(flag, text)? {
        url if url.is_unix() && url.host.is_empty() => {
            refuse(format!("{flag} needs a path for a Unix socket: url={text}"))
        }
        url if url.is_unix() || url.bind_ip().is_some() => Ok(url),
        _ => refuse(format!("expected IP in URL for binding ({text})")),
    };
    urls.iter().map(check).collect()
}

/// Returns two threads per processor, so that one thread can work while the other is waiting for peers to confirm its
/// reads. The cap is 16: the single core (Raft) thread cannot keep more threads busy, and extra threads would only
/// shrink the batches.
fn runtime_threads_default() -> usize {
    const THREADS_MAX: usize = 16;
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    (2 * processors).min(THREADS_MAX)
}

#[cfg(test)]
mod tests {
    use super::super::{FeatureGates, InitialCluster};
    use super::*;

    fn refusal(change: impl FnOnce(&mut Config)) -> String {
        let mut config = Config::default();
        change(&mut config);
        first_start(&config).expect_err("is refused").0
    }

    /// Validates the settings as on a member's first start.
    fn first_start(config: &Config) -> Result<InitialCluster, ConfigError> {
        config.validate()?.initial_cluster()
    }

    #[test]
    fn the_defaults_are_valid() {
        let settings = Config::default().validate().unwrap();
        assert_eq!(settings.request_timeout, Duration::from_secs(7));
        assert_eq!(settings.quota_bytes, Some(2_147_483_648));
        assert_eq!(settings.auto_compaction, AutoCompaction::Off);
        Config::alone_in("x").validate().unwrap();
    }

    #[test]
    fn a_negative_quota_disables_the_quota() {
        let config = Config { quota_backend_bytes: -1, ..Config::default() };
        assert_eq!(config.validate().unwrap().quota_bytes, None);
    }

    #[test]
    fn invalid_settings_are_refused_with_etcds_messages() {
        assert_eq!(refusal(|c| c.heartbeat_ms = 0), "--heartbeat-interval must be >0 (set to 0ms)");
        assert_eq!(refusal(|c| c.election_ms = 0), "--election-timeout must be >0 (set to 0ms)");
        assert_eq!(
            refusal(|c| c.election_ms = 400),
            "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]"
        );
        assert_eq!(
            refusal(|c| c.election_ms = 50_001),
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms"
        );
        assert_eq!(refusal(|c| c.auto_compaction_mode = "x".into()), "unknown auto-compaction-mode \"x\"");
        assert_eq!(refusal(|c| c.auto_compaction_mode = String::new()), "undefined auto-compaction-mode");
        assert_eq!(refusal(|c| c.initial_cluster_state = "old".into()), "unexpected clusterState \"old\"");
        assert_eq!(
            refusal(|c| c.listen_client_urls = vec!["http://example.com:1".into()]),
            "expected IP in URL for binding (http://example.com:1)"
        );
        assert_eq!(
            refusal(|c| c.listen_metrics_urls = vec!["http://example.com:1".into()]),
            "expected IP in URL for binding (http://example.com:1)"
        );
        assert_eq!(
            refusal(|c| c.listen_client_urls = vec!["http://127.0.0.1:1".into()]),
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        );
    }

    #[test]
    fn the_initial_cluster_defaults_to_the_local_member() {
        let config = Config::default();
        assert_eq!(config.validate().unwrap().cluster_state, ClusterState::New);
        assert_eq!(first_start(&config).unwrap().to_string(), "default=http://localhost:2380");
        let config = Config {
            name: "a".into(),
            initial_advertise_peer_urls: vec!["http://h:2".into(), "http://h:1".into()],
            ..Config::default()
        };
        assert_eq!(first_start(&config).unwrap().to_string(), "a=http://h:1,a=http://h:2");
    }

    #[test]
    fn a_multi_member_initial_cluster_may_be_new_or_existing() {
        let mut config = Config {
            name: "b".into(),
            listen_peer_urls: vec!["http://127.0.0.1:7002".into(), "http://[::1]:7002".into()],
            initial_advertise_peer_urls: vec!["http://127.0.0.1:7002".into()],
            initial_cluster: "a=http://127.0.0.1:7001,b=http://127.0.0.1:7002".into(),
            ..Config::default()
        };
        let settings = config.validate().unwrap();
        assert_eq!(settings.initial_cluster().unwrap().members.len(), 2);
        let listen: Vec<_> = settings.listen_peer.iter().map(ToString::to_string).collect();
        assert_eq!(listen, config.listen_peer_urls);
        config.initial_cluster_state = "existing".into();
        assert_eq!(config.validate().unwrap().cluster_state, ClusterState::Existing);
    }

    #[test]
    fn an_inconsistent_initial_cluster_is_refused() {
        assert_eq!(
            refusal(|c| c.initial_cluster = ",".into()),
            "couldn't find local name \"default\" in the initial cluster configuration"
        );
        assert!(
            refusal(|c| c.initial_cluster = "default=http://127.0.0.1:7".into())
                .starts_with("--initial-cluster has default=http://127.0.0.1:7 but missing")
        );
        assert_eq!(
            refusal(|c| c.initial_cluster = "default=http://localhost:2380,b=http://localhost:2380".into()),
            "initial cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url"
        );
        assert_eq!(
            refusal(|c| c.initial_cluster = "default".into()),
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: "
        );
    }

    #[test]
    fn invalid_peer_urls_are_refused_with_etcds_messages() {
        assert_eq!(
            refusal(|c| c.listen_peer_urls = vec!["http://example.com:1".into()]),
            "expected IP in URL for binding (http://example.com:1)"
        );
        assert_eq!(
            refusal(|c| c.initial_advertise_peer_urls = vec!["http://:2380".into()]),
            "--initial-advertise-peer-urls \"http://:2380\" must be \"host:port\" (unexpected empty host (http://:2380))"
        );
    }

    #[test]
    fn validation_errors_are_reported_in_etcds_order() {
        // Start with several invalid settings and fix them one by one, so that each error appears in turn.
        let mut config = Config {
            listen_peer_urls: vec!["http://example.com:1".into()],
            initial_advertise_peer_urls: vec!["http://:2380".into()],
            initial_cluster_state: "old".into(),
            heartbeat_ms: 0,
            auto_compaction_mode: String::new(),
            feature_gates: FeatureGates::parse("LeaseCheckpointPersist=true").unwrap(),
            initial_cluster: "b=http://h:1".into(),
            ..Config::default()
        };
        let good = Config::default();
        let starts = |config: &Config, words: &str| {
            let refusal = first_start(config).expect_err("is refused").0;
            assert!(refusal.starts_with(words), "{refusal}");
        };
        starts(&config, "expected IP in URL");
        config.listen_peer_urls = good.listen_peer_urls;
        starts(&config, "--initial-advertise-peer-urls");
        config.initial_advertise_peer_urls = good.initial_advertise_peer_urls;
        starts(&config, "unexpected clusterState");
        config.initial_cluster_state = good.initial_cluster_state;
        starts(&config, "--heartbeat-interval");
        config.heartbeat_ms = good.heartbeat_ms;
        starts(&config, "undefined auto-compaction-mode");
        config.auto_compaction_mode = good.auto_compaction_mode;
        starts(&config, "enabling feature gate LeaseCheckpointPersist requires");
        config.feature_gates = good.feature_gates;
        starts(&config, "couldn't find local name");
        // A member that already has data starts regardless of `--initial-cluster`.
        config.validate().unwrap();
        config.initial_cluster = good.initial_cluster;
        first_start(&config).unwrap();
    }

    #[test]
    fn the_initial_corrupt_check_follows_its_gate() {
        let mut config = Config::default();
        assert!(!config.validate().unwrap().initial_corrupt_check);
        config.feature_gates.set_from("InitialCorruptCheck=true").unwrap();
        assert!(config.validate().unwrap().initial_corrupt_check);
    }

    #[test]
    fn log_rotation_requires_exactly_one_log_file() {
        let rotated = |outputs: &[&str]| {
            let log_outputs = outputs.iter().map(|name| (*name).to_owned()).collect();
            Config { log_outputs, enable_log_rotation: true, ..Config::default() }.validate().map(|_| ())
        };
        rotated(&["/var/log/etcd.log"]).unwrap();
        rotated(&["stderr", "/var/log/etcd.log"]).unwrap();
        for outputs in [&["stderr"][..], &["a.log", "b.log"]] {
            let refusal = rotated(outputs).expect_err("has no single file").0;
            assert!(refusal.starts_with("--log-outputs requires a single file path"), "{refusal}");
        }
        let several = rotated(&["default", "a.log"]).expect_err("is not supported").0;
        assert_eq!(several, "multi logoutput for \"default\" is not supported yet");
    }

    #[test]
    fn conflicting_or_incomplete_discovery_flags_are_refused() {
        let store = |c: &mut Config| {
            c.discovery.token = "t".into();
            c.discovery.endpoints = vec!["a:1".into()];
        };
        let mut config = Config::default();
        store(&mut config);
        config.validate().unwrap();
        let both = refusal(|c| {
            store(c);
            c.discovery.srv = "example.com".into();
        });
        assert!(both.starts_with("multiple discovery or bootstrap flags are set."), "{both}");
        let token = refusal(|c| c.discovery.token = "t".into());
        assert_eq!(token, "both --discovery-token and --discovery-endpoints must be set");
        let user = refusal(|c| c.discovery.user = "kim".into());
        assert!(user.starts_with("--discovery-user needs a password"), "{user}");
        let key = refusal(|c| c.discovery.key = Some("a.key".into()));
        assert!(key.starts_with("--discovery-cert and --discovery-key belong together"), "{key}");
        // Only the binary runs discovery; the server library rejects it.
        assert!(refusal(store).contains("is not resolved"));
    }

    #[test]
    fn retention_is_a_duration_hours_or_revisions() {
        let mut config = Config { auto_compaction_retention: "2".into(), ..Config::default() };
        let read = |config: &Config| config.validate().unwrap().auto_compaction;
        assert_eq!(read(&config), AutoCompaction::Periodic(Duration::from_secs(7200)));
        config.auto_compaction_retention = "10m".into();
        assert_eq!(read(&config), AutoCompaction::Periodic(Duration::from_secs(600)));
        config.auto_compaction_mode = "revision".into();
        config.auto_compaction_retention = "500".into();
        assert_eq!(read(&config), AutoCompaction::Revision(500));
    }
}
