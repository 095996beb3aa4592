use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use folkmoot_server::config::{Gate, LogLevel};

use super::line::{Request, parse};
use super::*;

#[path = "../../tests/cli/start_lines/table.rs"]
mod start_lines;

use start_lines::{START_LINES, fill};

fn flags(values: &[(&str, &str)]) -> Vec<SettingValue> {
    let given = |(name, value): &(&str, &str)| SettingValue {
        source: format!("--{name}"),
        setting: Setting::find(name).unwrap_or_else(|| panic!("--{name}")),
        value: (*value).to_owned(),
    };
    values.iter().map(given).collect()
}

fn from_flags(values: &[(&str, &str)]) -> Result<Config, String> {
    choose(flags(values), Vec::new()).map(|chosen| chosen.config)
}

fn environment(variables: &[(&str, &str)]) -> Vec<(String, String)> {
    variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// Writes a configuration file and loads the settings from it through `--config-file`.
fn from_file(text: &str) -> Result<ResolvedConfig, String> {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("etcd.yml");
    std::fs::write(&path, text).expect("is written");
    let path = path.to_str().expect("is text");
    // Flags and variables are ignored.
    choose(flags(&[("name", "flag"), ("config-file", path)]), environment(&[("ETCD_NAME", "variable")]))
}

#[test]
fn without_flags_the_defaults_apply() {
    let config = from_flags(&[]).expect("is valid");
    assert_eq!(format!("{config:?}"), format!("{:?}", Config::default()));
}

#[test]
fn empty_and_zero_values_select_the_default_as_in_etcd() {
    let values = [("data-dir", ""), ("log-rotation-config-json", ""), ("auth-token-ttl", "0")];
    assert_eq!(format!("{:?}", from_flags(&values).expect("is valid")), format!("{:?}", Config::default()));
}

#[test]
fn every_size_and_every_time_takes_a_unit() {
    let in_days = from_flags(&[("watch-progress-notify-interval", "1d")]).expect("is valid");
    assert_eq!(in_days.watch_progress_notify_interval, Duration::from_secs(86_400));

    for setting in SETTINGS {
        let (with_unit, number) = match setting.value {
            "BYTES" => ("2MiB", "2097152"),
            "MS" => ("2s", "2000"),
            "SECONDS" => ("2m", "120"),
            _ => continue,
        };
        let config = |value| format!("{:?}", from_flags(&[(setting.flag, value)]).expect("is valid"));
        assert_eq!(config(with_unit), config(number), "{}", setting.flag);
    }
}

#[test]
fn the_data_dir_follows_the_name_unless_it_is_given() {
    let config = from_flags(&[("name", "a")]).expect("is valid");
    assert_eq!(config.data_dir, Path::new("a.folkmoot"));
    let config = from_flags(&[("name", "a"), ("data-dir", "/d")]).expect("is valid");
    assert_eq!(config.data_dir, Path::new("/d"));
}

#[test]
fn urls_are_comma_separated_and_deduplicated() {
    let config =
        from_flags(&[("listen-client-urls", "http://a:1, http://b:2,,http://a:1")]).expect("is valid");
    assert_eq!(config.listen_client_urls, ["http://a:1", "http://b:2"]);
}

#[test]
fn every_setting_has_two_variables() {
    let variables = environment(&[
        ("ETCD_NAME", "a"),
        ("FOLKMOOT_MAX_TXN_OPS", "5"),
        ("ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", "1m30s"),
        ("ETCD_UNSAFE_NO_FSYNC", "T"),
        ("ETCD_LOG_LEVEL", ""),
        ("FOLKMOOT_ENDPOINTS", "a:1"),
        ("NAME", "b"),
    ]);
    let ResolvedConfig { config, unknown_variables, .. } = choose(Vec::new(), variables).expect("is valid");
    assert!(unknown_variables.is_empty(), "{unknown_variables:?}");
    assert_eq!((config.name.as_str(), config.max_txn_ops), ("a", 5));
    assert_eq!(config.watch_progress_notify_interval, Duration::from_secs(90));
    assert!(config.unsafe_no_fsync);
    assert_eq!(config.log_level, LogLevel::Info);
}

#[test]
fn unknown_variables_are_reported_and_ignored() {
    let variables = environment(&[
        ("ETCD_FROB", "1"),
        ("ETCD_VERIFY", "all"),
        ("HOME", "/"),
        ("ETCD_A", ""),
        ("FOLKMOOT_DATADIR", "/d"),
    ]);
    let chosen = choose(Vec::new(), variables).expect("is valid");
    assert_eq!(chosen.unknown_variables, ["ETCD_A", "ETCD_FROB", "FOLKMOOT_DATADIR"]);
}

#[test]
fn a_setting_from_two_sources_is_rejected() {
    let refusal = |values: &[(&str, &str)], variables: &[(&str, &str)]| {
        choose(flags(values), environment(variables)).expect_err("is given twice")
    };
    // As in etcd, setting both a flag and its variable is an error, even if the values are equal.
    let reason = refusal(&[("name", "a")], &[("ETCD_NAME", "a")]);
    assert!(reason.starts_with("conflicting environment variable is shadowed"), "{reason}");
    assert!(reason.ends_with(": ETCD_NAME"), "{reason}");
    let reason = refusal(&[], &[("ETCD_NAME", "a"), ("FOLKMOOT_NAME", "b")]);
    assert_eq!(reason, "ETCD_NAME and FOLKMOOT_NAME are the same setting: use one of them");
    let reason = refusal(&[("max-learners", "1"), ("experimental-max-learners", "2")], &[]);
    assert!(reason.starts_with("--max-learners and --experimental-max-learners are the same"), "{reason}");
    let config = from_flags(&[("name", "a"), ("name", "b")]).expect("a flag may be repeated");
    assert_eq!(config.name, "b");
}

#[test]
fn settings_of_former_versions_are_accepted_with_a_warning() {
    let values = [
        ("experimental-corrupt-check-time", "1m"),
        ("experimental-initial-corrupt-check", "true"),
        ("experimental-max-learners", "3"),
        ("enable-v2", "true"),
        ("max-snapshots", "5"),
        ("debug", "true"),
        ("name", "a"),
    ];
    let ResolvedConfig { config, warnings, .. } = choose(flags(&values), Vec::new()).expect("is valid");
    assert!(config.feature_gates.is_on(Gate::InitialCorruptCheck));
    assert_eq!((config.max_learners, config.log_level), (3, LogLevel::Debug));
    let warned: HashSet<_> = warnings.iter().map(|(source, _)| source.trim_start_matches('-')).collect();
    let expected: HashSet<_> = values.iter().map(|(name, _)| *name).filter(|name| *name != "name").collect();
    assert_eq!(warned, expected);
    let learners = warnings.iter().find(|(source, _)| source == "--experimental-max-learners");
    assert_eq!(learners.expect("is there").1, "deprecated: use --max-learners");
}

#[test]
fn invalid_values_are_rejected_with_the_flag() {
    let cases = [
        ("heartbeat-interval", "soon", "expected a whole number"),
        ("heartbeat-interval", "-1", "expected a number of at least 0"),
        ("max-txn-ops", "", "expected a whole number"),
        ("max-txn-ops", "1.5", "expected a whole number"),
        ("max-txn-ops", "1e99", "expected a whole number"),
        ("max-txn-ops", "nan", "expected a whole number"),
        ("max-concurrent-streams", "4294967296", "number is too large"),
        ("grpc-keepalive-interval", "5", "expected a duration such as 500ms"),
        ("grpc-keepalive-min-time", "5", "expected a duration such as 500ms"),
        ("initial-cluster-state", "old", "expected new or existing or auto"),
        ("listen-client-urls", "frob", "URL scheme must be http, https, unix, or unixs: frob"),
        ("log-level", "loud", "expected debug, info, warn or error"),
        ("log-format", "xml", "expected json or console"),
        ("logger", "capnslog", "expected zap"),
        ("log-rotation-config-json", "{\"maxsize\":\"x\"}", "maxsize must be a whole number"),
        ("metrics", "all", "expected basic or extensive"),
        ("unsafe-no-fsync", "yes", "expected true or false"),
        ("max-learners", "-1", "expected a number of at least 0"),
        ("bcrypt-cost", "3", "expected a number from 4 to 31"),
        ("compact-hash-check-time", "0", "must be >0"),
        ("feature-gates", "Frob=true", "unrecognized feature gate: Frob"),
        ("experimental-initial-corrupt-check", "", "expected true or false"),
        ("discovery", "https://discovery.etcd.io/x", "discovery by a v2 store was removed"),
        ("proxy", "on", "expected off"),
    ];
    for (flag, value, reason) in cases {
        let refusal = from_flags(&[(flag, value)]).expect_err(flag);
        let wanted = format!("invalid value \"{value}\" for --{flag}: {reason}");
        assert!(refusal.starts_with(&wanted), "{refusal}");
    }
    let reason = choose(Vec::new(), environment(&[("ETCD_LOG_LEVEL", "loud")])).expect_err("bad level");
    assert!(reason.contains("for ETCD_LOG_LEVEL"), "{reason}");
}

#[test]
fn a_file_has_etcds_keys_and_types() {
    let chosen = from_file(
        r#"
name: infra0
data-dir: /var/lib/etcd
wal-dir:
heartbeat-interval: 200
grpc-keepalive-interval: 600000000000
grpc-keepalive-timeout: 10s
initial-cluster-token: 42
auto-compaction-retention: "1"
listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2
cors:
log-outputs: [stderr, /var/log/etcd.log]
strict-reconfig-check: no
feature-gates: InitialCorruptCheck=true
client-transport-security:
  cert-file: server.pem
  client-cert-auth: true
  trusted-ca-file:
peer-transport-security:
  allowed-cn: [a, b]
  auto-tls: false
socket-options:
discovery-config:
  token: t
  client:
    endpoints: ["a:1", "b:1"]
    auth:
      username: kim
"#,
    );
    let ResolvedConfig { config, file, .. } = chosen.expect("is valid");
    assert!(file.expect("is used").ends_with("etcd.yml"));
    assert_eq!((config.name.as_str(), config.data_dir.as_path()), ("infra0", Path::new("/var/lib/etcd")));
    assert_eq!((config.wal_dir, config.heartbeat_ms), (None, 200));
    let times = (config.keepalive_interval, config.keepalive_timeout);
    assert_eq!(times, (Duration::from_secs(600), Duration::from_secs(10)));
    assert_eq!(
        (config.initial_cluster_token.as_str(), config.auto_compaction_retention.as_str()),
        ("42", "1")
    );
    assert_eq!(config.listen_client_urls, ["http://127.0.0.1:1", "http://127.0.0.1:2"]);
    assert_eq!(config.log_outputs, ["stderr", "/var/log/etcd.log"]);
    assert!(!config.strict_reconfig_check && config.feature_gates.is_on(Gate::InitialCorruptCheck));
    assert_eq!(config.client_tls.cert_file.as_deref(), Some(Path::new("server.pem")));
    assert!(config.client_tls.client_cert_auth && config.client_tls.trusted_ca_file.is_none());
    assert_eq!(config.peer_tls.allowed_cn, ["a", "b"]);
    assert_eq!((config.discovery.token.as_str(), config.discovery.user.as_str()), ("t", "kim"));
    assert_eq!(config.discovery.endpoints, ["a:1", "b:1"]);
}

#[test]
fn a_file_may_use_the_rarer_forms_that_etcd_reads() {
    let text = "quota-backend-bytes: 8.589934592e+09\nmax-request-bytes: 10_485_760\nmax-txn-ops: 0x100\n\
                max-concurrent-streams: 0\nenable-pprof: YES\nlog-level: WARNING\n\
                client-transport-security:\n  skip-client-san-verification: true\n---\n";
    let config = from_file(text).expect("is valid").config;
    assert_eq!((config.quota_backend_bytes, config.max_request_bytes), (8 << 30, 10 << 20));
    assert_eq!((config.max_txn_ops, config.max_concurrent_streams), (256, u32::MAX));
    assert_eq!((config.enable_pprof, config.log_level), (true, LogLevel::Warn));
}

#[test]
fn values_that_only_etcd_can_use_are_replaced_with_a_warning() {
    let values = [
        ("max-request-bytes", "104857600"),
        ("auto-compaction-mode", "revision"),
        ("auto-compaction-retention", "1h"),
    ];
    let ResolvedConfig { config, warnings, .. } = choose(flags(&values), Vec::new()).expect("is valid");
    config.validate().expect("a member can start");
    assert_eq!((config.max_request_bytes, config.auto_compaction_retention.as_str()), (32 << 20, "0"));
    let warned: Vec<_> = warnings.iter().map(|(source, _)| source).collect();
    assert_eq!(warned, ["--max-request-bytes", "--auto-compaction-retention"]);
}

#[test]
fn the_default_data_dir_of_etcd_is_used_if_only_it_exists() {
    let dir = tempfile::tempdir().expect("temp dir");
    let name = dir.path().join("a");
    for suffix in ["etcd", "folkmoot"] {
        std::fs::create_dir(name.with_extension(suffix)).expect("is created");
        let config = from_flags(&[("name", name.to_str().expect("is text"))]).expect("is valid");
        assert_eq!(config.data_dir, name.with_extension(suffix));
    }
}

#[test]
fn a_file_may_be_json_or_empty() {
    let json =
        from_file(r#"{"name": "a", "client-transport-security": {"auto-tls": true}}"#).expect("is valid");
    assert_eq!(json.config.name, "a");
    assert!(json.config.client_tls.auto_tls);
    assert_eq!(from_file("# nothing\n").expect("is valid").config.name, "default");
}

#[test]
fn a_bad_file_is_rejected_with_key_and_line() {
    for (text, words, line) in [
        ("name: a\nfrob: 1\n", "unknown field `frob`", 2),
        ("name: a\npeer-transport-security:\n  cert-fil: x\n", "`peer-transport-security.cert-fil`", 3),
        ("name: a\nname: b\n", "duplicate mapping key `name`", 2),
        ("name: a\ndata-dir: [x]\n", "; key=data-dir expected=DIR", 2),
        (
            "peer-transport-security:\n  auto-tls: {}\n",
            "; key=peer-transport-security.auto-tls expected=true|false",
            2,
        ),
        ("client-transport-security: yes\n", "; key=client-transport-security", 1),
    ] {
        let refusal = from_file(text).expect_err(text);
        assert!(refusal.starts_with("invalid configuration file: ") && refusal.contains(words), "{refusal}");
        assert!(refusal.contains(&format!(" at line {line}, ")) && refusal.contains("; path="), "{refusal}");
        assert_eq!(refusal.lines().count(), 1, "{refusal}");
    }
    let refusal = from_file("name: a\n  b: c\n").expect_err("invalid YAML");
    assert!(refusal.starts_with("invalid configuration file: "), "{refusal}");
    let refusal = from_file("heartbeat-interval: soon").expect_err("not a number");
    let wanted = "invalid value \"soon\" for heartbeat-interval: expected a whole number";
    assert!(refusal.starts_with(wanted) && refusal.contains("; path="), "{refusal}");
    let refusal = choose(flags(&[("config-file", "/nowhere/etcd.yml")]), Vec::new()).expect_err("is absent");
    assert!(refusal.ends_with("; path=/nowhere/etcd.yml"), "{refusal}");
}

#[test]
fn flags_and_config_file_keys_are_unique() {
    let flags: HashSet<_> = SETTINGS.iter().map(|setting| setting.flag).collect();
    let paths: HashSet<_> = SETTINGS.iter().map(Setting::path).collect();
    assert_eq!((flags.len(), paths.len()), (SETTINGS.len(), SETTINGS.len()));
}

#[test]
fn the_defaults_in_the_help_are_the_real_ones() {
    for setting in SETTINGS {
        let is_described =
            setting.default.contains([' ', '<']) || setting.flag == "initial-advertise-peer-urls";
        if is_described || setting.group == FORMER || setting.flag == "config-file" {
            continue;
        }
        let mut config = Config::default();
        (setting.set)(&mut config, setting.default).expect(setting.flag);
        assert_eq!(format!("{config:?}"), format!("{:?}", Config::default()), "--{}", setting.flag);
    }
    let mut config = Config::default();
    let rotation = Setting::find("log-rotation-config-json").expect("is there");
    (rotation.set)(&mut config, rotation.default).expect("is valid");
    assert_eq!(config.log_rotation, Config::default().log_rotation);
}

#[test]
fn common_etcd_command_lines_give_the_expected_settings() {
    for line in START_LINES {
        let dir = tempfile::tempdir().expect("temp dir");
        let place = dir.path().to_str().expect("is text");
        let filled =
            |text: &str| fill(text, [2379, 2380, 2381], "/etcd").replace("/etcd/etcd.yml", "{dir}/etcd.yml");
        let filled = |text: &str| fill(&filled(text), [0; 3], place);
        std::fs::write(dir.path().join("etcd.yml"), filled(line.file)).expect("is written");
        let words = filled(line.flags);
        let Ok(Request::Serve(flags)) = parse(words.split_whitespace().map(Into::into)) else {
            panic!("{}", line.of);
        };
        let variables = filled(line.variables);
        let variables: Vec<_> =
            variables.lines().map(|variable| variable.split_once('=').expect("has a value")).collect();
        let chosen = choose(flags, environment(&variables));
        let chosen = chosen.unwrap_or_else(|reason| panic!("{}: {reason}", line.of));
        let mut expected = Config::default();
        (line.expected)(&mut expected);
        assert_eq!(format!("{:?}", chosen.config), format!("{expected:?}"), "{}", line.of);
        if line.starts {
            chosen.config.validate().unwrap_or_else(|error| panic!("{}: {error}", line.of));
        }
    }
}

#[test]
fn each_key_of_each_etcd_version_is_known_and_may_be_empty() {
    let defaults = format!("{:?}", Config::default());
    for path in include_str!("../../../../testing/compat/etcd-file-keys.txt").lines().chain(["frob"]) {
        let with = |value: &str| from_file(&format!("{}: {value}\n", path.replace('.', ":\n  ")));
        let is_section = SETTINGS.iter().any(|setting| setting.path().starts_with(&format!("{path}.")));
        for empty in ["", "~", "null", "# none", if is_section { "{}" } else { "''" }] {
            assert_eq!(format!("{:?}", with(empty).expect(path).config), defaults, "{path}");
        }
        for value in ["1", "[a]"] {
            let is_unknown = with(value).is_err_and(|error| error.contains("unknown field"));
            assert_eq!(is_unknown, path == "frob", "{path}");
        }
    }
}

#[test]
fn former_keys_for_authorities_are_obeyed_or_rejected() {
    let text = "client-transport-security:\n  ca-file: a\n\
                peer-transport-security:\n  ca-file: b\n  peer-client-cert-auth: true\n  trusted-ca-file: b";
    let Config { client_tls, peer_tls, .. } = from_file(text).expect("is valid").config;
    assert!(peer_tls.client_cert_auth);
    assert_eq!([client_tls.trusted_ca_file, peer_tls.trusted_ca_file], [Some("a".into()), Some("b".into())]);
    let refusal = from_file(&format!("{text}2")).expect_err("names two files");
    assert!(refusal.contains("peer-transport-security.ca-file"), "{refusal}");
}
