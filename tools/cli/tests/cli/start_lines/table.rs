//! etcd command lines taken from manifests, systemd units and tests of public projects, reduced to the settings.
//!
//! Ports and directories are placeholders: `{client}`, `{peer}`, `{metrics}` and `{dir}`. The expected settings assume
//! the ports 2379, 2380 and 2381 and the directory `/etcd`.

use std::time::Duration;

use folkmoot_server::config::{Config, LogLevel};

/// One real-world way of starting etcd, and the settings that it should produce.
pub struct StartLine {
    /// The project that this command line comes from.
    pub of: &'static str,
    /// Words after `etcd`.
    pub flags: &'static str,
    /// Environment variables, as `NAME=value`, one per line.
    pub variables: &'static str,
    /// Content of the file `{dir}/etcd.yml`; empty if there is none.
    pub file: &'static str,
    /// Changes the defaults to the expected settings.
    pub expected: fn(&mut Config),
    /// Whether the line runs as is, without needing certificates, other members or special addresses.
    pub starts: bool,
}

const NONE: StartLine =
    StartLine { of: "", flags: "", variables: "", file: "", expected: |_| {}, starts: true };

/// Replaces the placeholders.
pub fn fill(text: &str, [client, peer, metrics]: [u16; 3], dir: &str) -> String {
    text.replace("{client}", &client.to_string())
        .replace("{peer}", &peer.to_string())
        .replace("{metrics}", &metrics.to_string())
        .replace("{dir}", dir)
}

fn list(items: &[&str]) -> Vec<String> {
    items.iter().map(|item| (*item).to_owned()).collect()
}

/// Sets the client and peer URLs, with the default ports. `listen` and `advertise` are each a scheme and a host.
fn serves(config: &mut Config, listen: &str, advertise: &str) {
    config.listen_client_urls = vec![format!("{listen}:2379")];
    config.advertise_client_urls = vec![format!("{advertise}:2379")];
    config.listen_peer_urls = vec![format!("{listen}:2380")];
    config.initial_advertise_peer_urls = vec![format!("{advertise}:2380")];
}

fn is_named(config: &mut Config, name: &str, dir: &str) {
    config.name = name.into();
    config.data_dir = dir.into();
}

/// The start lines.
pub static START_LINES: &[StartLine] = &[
    StartLine {
        of: "etcd, release notes: one member in a container",
        flags: "--name s1 --data-dir {dir} --listen-client-urls http://0.0.0.0:{client} \
                --advertise-client-urls http://0.0.0.0:{client} --listen-peer-urls http://0.0.0.0:{peer} \
                --initial-advertise-peer-urls http://0.0.0.0:{peer} --initial-cluster s1=http://0.0.0.0:{peer} \
                --initial-cluster-token tkn --initial-cluster-state new --log-level info --logger zap \
                --log-outputs stderr",
        expected: |config| {
            is_named(config, "s1", "/etcd");
            serves(config, "http://0.0.0.0", "http://0.0.0.0");
            config.initial_cluster = "s1=http://0.0.0.0:2380".into();
            config.initial_cluster_token = "tkn".into();
            config.log_outputs = list(&["stderr"]);
        },
        ..NONE
    },
    StartLine {
        of: "etcd, Procfile",
        flags: "--name infra1 --listen-client-urls http://127.0.0.1:{client} \
                --advertise-client-urls http://127.0.0.1:{client} --listen-peer-urls http://127.0.0.1:{peer} \
                --initial-advertise-peer-urls http://127.0.0.1:{peer} --initial-cluster-token etcd-cluster-1 \
                --initial-cluster infra1=http://127.0.0.1:{peer},infra2=http://127.0.0.1:1 \
                --initial-cluster-state new --enable-pprof",
        expected: |config| {
            is_named(config, "infra1", "infra1.folkmoot");
            config.enable_pprof = true;
            serves(config, "http://127.0.0.1", "http://127.0.0.1");
            config.initial_cluster = "infra1=http://127.0.0.1:2380,infra2=http://127.0.0.1:1".into();
            config.initial_cluster_token = "etcd-cluster-1".into();
        },
        starts: false,
        ..NONE
    },
    StartLine {
        of: "etcd, sample of the configuration file",
        flags: "--config-file {dir}/etcd.yml",
        file: "\
name: 'default'
data-dir: {dir}/data
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://localhost:{peer}
listen-client-urls: http://localhost:{client}
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://localhost:{peer}
advertise-client-urls: http://localhost:{client}
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
initial-cluster:
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
proxy: 'off'
proxy-failure-wait: 5000
proxy-refresh-interval: 30000
client-transport-security:
  cert-file:
  key-file:
  client-cert-auth: false
  trusted-ca-file:
  auto-tls: false
peer-transport-security:
  cert-file:
  client-cert-auth: false
  auto-tls: false
self-signed-cert-validity: 1
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: \"1\"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
",
        expected: |config| {
            is_named(config, "default", "/etcd/data");
            serves(config, "http://localhost", "http://localhost");
            config.strict_reconfig_check = false;
            config.enable_pprof = true;
            config.log_level = LogLevel::Debug;
            config.log_outputs = list(&["stderr"]);
            config.auto_compaction_retention = "1".into();
            config.tls_protocol.cipher_suites =
                list(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]);
            config.tls_protocol.max_version = "TLS1.3".into();
        },
        ..NONE
    },
    StartLine {
        of: "kubeadm with etcd 3.5, static pod",
        flags: "--advertise-client-urls=https://10.0.0.5:{client} --cert-file=/pki/server.crt \
                --client-cert-auth=true --data-dir={dir} --experimental-initial-corrupt-check=true \
                --experimental-watch-progress-notify-interval=5s \
                --initial-advertise-peer-urls=https://10.0.0.5:{peer} \
                --initial-cluster=node=https://10.0.0.5:{peer} --key-file=/pki/server.key \
                --listen-client-urls=https://127.0.0.1:{client},https://10.0.0.5:{client} \
                --listen-metrics-urls=http://127.0.0.1:{metrics} --listen-peer-urls=https://10.0.0.5:{peer} \
                --name=node --peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true \
                --peer-key-file=/pki/peer.key --peer-trusted-ca-file=/pki/ca.crt --snapshot-count=10000 \
                --trusted-ca-file=/pki/ca.crt",
        expected: |config| {
            is_kubeadm(config);
            config.feature_gates.set_by_former_flag(
                "experimental-initial-corrupt-check",
                folkmoot_server::config::Gate::InitialCorruptCheck,
                true,
            );
        },
        starts: false,
        ..NONE
    },
    StartLine {
        of: "kubeadm with etcd 3.6, static pod",
        flags: "--advertise-client-urls=https://10.0.0.5:{client} --cert-file=/pki/server.crt \
                --client-cert-auth=true --data-dir={dir} --feature-gates=InitialCorruptCheck=true \
                --initial-advertise-peer-urls=https://10.0.0.5:{peer} \
                --initial-cluster=node=https://10.0.0.5:{peer} --key-file=/pki/server.key \
                --listen-client-urls=https://127.0.0.1:{client},https://10.0.0.5:{client} \
                --listen-metrics-urls=http://127.0.0.1:{metrics} --listen-peer-urls=https://10.0.0.5:{peer} \
                --name=node --peer-cert-file=/pki/peer.crt --peer-client-cert-auth=true \
                --peer-key-file=/pki/peer.key --peer-trusted-ca-file=/pki/ca.crt --snapshot-count=10000 \
                --trusted-ca-file=/pki/ca.crt --watch-progress-notify-interval=5s",
        expected: |config| {
            is_kubeadm(config);
            config.feature_gates.set_from("InitialCorruptCheck=true").expect("exists");
        },
        starts: false,
        ..NONE
    },
    StartLine {
        of: "Kubernetes, integration tests",
        flags: "--advertise-client-urls http://127.0.0.1:{client} --data-dir {dir} \
                --listen-client-urls http://127.0.0.1:{client} --log-level=warn",
        variables: "ETCD_UNSUPPORTED_ARCH=arm64",
        expected: |config| {
            is_named(config, "default", "/etcd");
            config.advertise_client_urls = list(&["http://127.0.0.1:2379"]);
            config.listen_client_urls = list(&["http://127.0.0.1:2379"]);
            config.log_level = LogLevel::Warn;
        },
        ..NONE
    },
    StartLine {
        of: "controller-runtime, test environment",
        flags: "--advertise-client-urls=http://127.0.0.1:{client} --data-dir={dir} \
                --listen-client-urls=http://127.0.0.1:{client} --listen-peer-urls=http://localhost:0 \
                --unsafe-no-fsync=true",
        expected: |config| {
            is_named(config, "default", "/etcd");
            config.advertise_client_urls = list(&["http://127.0.0.1:2379"]);
            config.listen_client_urls = list(&["http://127.0.0.1:2379"]);
            config.listen_peer_urls = list(&["http://localhost:0"]);
            config.unsafe_no_fsync = true;
        },
        ..NONE
    },
    StartLine {
        of: "Kubernetes the hard way, systemd unit",
        flags: "--name controller --initial-advertise-peer-urls http://127.0.0.1:{peer} \
                --listen-peer-urls http://127.0.0.1:{peer} --listen-client-urls http://127.0.0.1:{client} \
                --advertise-client-urls http://127.0.0.1:{client} --initial-cluster-token etcd-cluster-0 \
                --initial-cluster controller=http://127.0.0.1:{peer} --initial-cluster-state new --data-dir={dir}",
        expected: |config| {
            is_named(config, "controller", "/etcd");
            serves(config, "http://127.0.0.1", "http://127.0.0.1");
            config.initial_cluster = "controller=http://127.0.0.1:2380".into();
            config.initial_cluster_token = "etcd-cluster-0".into();
        },
        ..NONE
    },
    StartLine {
        of: "Kubespray, environment file",
        variables: "\
ETCD_DATA_DIR={dir}
ETCD_ADVERTISE_CLIENT_URLS=https://10.0.0.5:{client}
ETCD_INITIAL_ADVERTISE_PEER_URLS=https://10.0.0.5:{peer}
ETCD_INITIAL_CLUSTER_STATE=existing
ETCD_METRICS=basic
ETCD_LISTEN_CLIENT_URLS=https://10.0.0.5:{client},https://127.0.0.1:{client}
ETCD_ELECTION_TIMEOUT=5000
ETCD_HEARTBEAT_INTERVAL=250
ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
ETCD_LISTEN_PEER_URLS=https://10.0.0.5:{peer}
ETCD_NAME=etcd1
ETCD_PROXY=off
ETCD_INITIAL_CLUSTER=etcd1=https://10.0.0.5:{peer}
ETCD_AUTO_COMPACTION_RETENTION=8
ETCD_SNAPSHOT_COUNT=10000
ETCD_TRUSTED_CA_FILE=/ssl/ca.pem
ETCD_CERT_FILE=/ssl/member.pem
ETCD_KEY_FILE=/ssl/member-key.pem
ETCD_CLIENT_CERT_AUTH=true
ETCD_PEER_TRUSTED_CA_FILE=/ssl/ca.pem
ETCD_PEER_CERT_FILE=/ssl/member.pem
ETCD_PEER_KEY_FILE=/ssl/member-key.pem
ETCD_PEER_CLIENT_CERT_AUTH=True",
        expected: |config| {
            is_named(config, "etcd1", "/etcd");
            serves(config, "https://10.0.0.5", "https://10.0.0.5");
            config.listen_client_urls.push("https://127.0.0.1:2379".into());
            config.initial_cluster = "etcd1=https://10.0.0.5:2380".into();
            config.initial_cluster_token = "k8s_etcd".into();
            config.initial_cluster_state = "existing".into();
            config.heartbeat_ms = 250;
            config.election_ms = 5000;
            config.auto_compaction_retention = "8".into();
            for tls in [&mut config.client_tls, &mut config.peer_tls] {
                tls.trusted_ca_file = Some("/ssl/ca.pem".into());
                tls.cert_file = Some("/ssl/member.pem".into());
                tls.key_file = Some("/ssl/member-key.pem".into());
                tls.client_cert_auth = true;
            }
        },
        starts: false,
        ..NONE
    },
    StartLine {
        of: "Fedora and CentOS, environment file",
        variables: "\
ETCD_DATA_DIR={dir}/default.etcd
ETCD_LISTEN_PEER_URLS=http://127.0.0.1:{peer}
ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:{client}
ETCD_NAME=default
ETCD_MAX_SNAPSHOTS=5
ETCD_MAX_WALS=5
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:{peer}
ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:{client}
ETCD_DISCOVERY=
ETCD_DISCOVERY_FALLBACK=proxy
ETCD_INITIAL_CLUSTER=default=http://127.0.0.1:{peer}
ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster
ETCD_INITIAL_CLUSTER_STATE=new
ETCD_STRICT_RECONFIG_CHECK=true
ETCD_ENABLE_V2=true
ETCD_DEBUG=false
ETCD_LOG_PACKAGE_LEVELS=",
        expected: |config| {
            is_named(config, "default", "/etcd/default.etcd");
            serves(config, "http://127.0.0.1", "http://127.0.0.1");
            config.initial_cluster = "default=http://127.0.0.1:2380".into();
        },
        ..NONE
    },
    StartLine {
        of: "Debian and Ubuntu, systemd unit",
        variables: "\
ETCD_NAME=host
ETCD_DATA_DIR={dir}/default
DAEMON_ARGS=",
        expected: |config| is_named(config, "host", "/etcd/default"),
        ..NONE
    },
    StartLine {
        of: "Milvus, compose file",
        flags: "-advertise-client-urls=http://127.0.0.1:{client} -listen-client-urls http://0.0.0.0:{client} \
                --data-dir {dir}",
        variables: "\
ETCD_AUTO_COMPACTION_MODE=revision
ETCD_AUTO_COMPACTION_RETENTION=1000
ETCD_QUOTA_BACKEND_BYTES=4294967296
ETCD_SNAPSHOT_COUNT=50000",
        expected: |config| {
            is_named(config, "default", "/etcd");
            config.advertise_client_urls = list(&["http://127.0.0.1:2379"]);
            config.listen_client_urls = list(&["http://0.0.0.0:2379"]);
            (config.auto_compaction_mode, config.auto_compaction_retention) =
                ("revision".into(), "1000".into());
            config.quota_backend_bytes = 4 << 30;
            config.snapshot_count = 50_000;
        },
        ..NONE
    },
    StartLine {
        of: "Vitess, example scripts",
        flags: "--enable-v2=true --data-dir {dir}/etcd/ --listen-client-urls http://localhost:{client} \
                --advertise-client-urls http://localhost:{client}",
        expected: |config| {
            is_named(config, "default", "/etcd/etcd/");
            config.advertise_client_urls = list(&["http://localhost:2379"]);
            config.listen_client_urls = list(&["http://localhost:2379"]);
        },
        ..NONE
    },
    StartLine {
        of: "APISIX, compose file",
        variables: "\
ETCD_ENABLE_V2=true
ALLOW_NONE_AUTHENTICATION=yes
ETCD_DATA_DIR={dir}
ETCD_ADVERTISE_CLIENT_URLS=http://etcd:{client}
ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:{client}",
        expected: |config| {
            is_named(config, "default", "/etcd");
            config.advertise_client_urls = list(&["http://etcd:2379"]);
            config.listen_client_urls = list(&["http://0.0.0.0:2379"]);
        },
        ..NONE
    },
    StartLine {
        of: "Bitnami, Helm chart",
        variables: "\
ETCD_ON_K8S=yes
ETCD_START_FROM_SNAPSHOT=no
ETCD_DISASTER_RECOVERY=no
ETCD_NAME=etcd-0
ETCD_DATA_DIR={dir}/data
ETCD_LOG_LEVEL=info
ETCD_AUTH_TOKEN=simple
ETCD_ADVERTISE_CLIENT_URLS=http://etcd-0.etcd-headless.default.svc.cluster.local:{client},http://etcd.default:{client}
ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:{client}
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://etcd-0.etcd-headless.default.svc.cluster.local:{peer}
ETCD_LISTEN_PEER_URLS=http://0.0.0.0:{peer}
ETCD_LISTEN_METRICS_URLS=http://0.0.0.0:{metrics}
ETCD_CLUSTER_DOMAIN=etcd-headless.default.svc.cluster.local",
        expected: |config| {
            is_named(config, "etcd-0", "/etcd/data");
            serves(config, "http://0.0.0.0", "http://etcd-0.etcd-headless.default.svc.cluster.local");
            config.advertise_client_urls.push("http://etcd.default:2379".into());
            config.listen_metrics_urls = list(&["http://0.0.0.0:2381"]);
        },
        ..NONE
    },
    StartLine {
        of: "Gardener, configuration file",
        flags: "--config-file={dir}/etcd.yml",
        file: "\
name: etcd-main
data-dir: {dir}/new.etcd
metrics: extensive
snapshot-count: 75000
enable-v2: false
quota-backend-bytes: 1073741824
listen-client-urls: http://0.0.0.0:{client}
advertise-client-urls: http://0.0.0.0:{client}
listen-peer-urls: http://0.0.0.0:{peer}
initial-advertise-peer-urls: http://0.0.0.0:{peer}
initial-cluster: etcd-main=http://0.0.0.0:{peer}
initial-cluster-token: new
initial-cluster-state: new
auto-compaction-mode: periodic
auto-compaction-retention: 30m
",
        expected: |config| {
            is_named(config, "etcd-main", "/etcd/new.etcd");
            serves(config, "http://0.0.0.0", "http://0.0.0.0");
            config.extensive_metrics = true;
            config.snapshot_count = 75_000;
            config.quota_backend_bytes = 1 << 30;
            config.initial_cluster = "etcd-main=http://0.0.0.0:2380".into();
            config.initial_cluster_token = "new".into();
            config.auto_compaction_retention = "30m".into();
        },
        ..NONE
    },
    StartLine {
        of: "OpenStack, installation guide",
        variables: "ETCD_CONFIG_FILE={dir}/etcd.yml",
        file: "\
name: controller
data-dir: {dir}/data
initial-cluster-state: 'new'
initial-cluster-token: 'etcd-cluster-01'
initial-cluster: controller=http://10.0.0.11:{peer}
initial-advertise-peer-urls: http://10.0.0.11:{peer}
advertise-client-urls: http://10.0.0.11:{client}
listen-peer-urls: http://0.0.0.0:{peer}
listen-client-urls: http://127.0.0.1:{client}
",
        expected: |config| {
            is_named(config, "controller", "/etcd/data");
            serves(config, "http://0.0.0.0", "http://10.0.0.11");
            config.listen_client_urls = list(&["http://127.0.0.1:2379"]);
            config.initial_cluster = "controller=http://10.0.0.11:2380".into();
            config.initial_cluster_token = "etcd-cluster-01".into();
        },
        ..NONE
    },
    StartLine {
        of: "flannel, start script of tutorials",
        flags: "--name=etcd01 --enable-v2 --data-dir={dir} --listen-peer-urls=http://127.0.0.1:{peer} \
                --listen-client-urls=http://127.0.0.1:{client} --listen-metrics-urls=http://127.0.0.1:{metrics} \
                --quota-backend-bytes=8000000000 --initial-advertise-peer-urls=http://127.0.0.1:{peer} \
                --advertise-client-urls=http://127.0.0.1:{client} --initial-cluster=etcd01=http://127.0.0.1:{peer} \
                --initial-cluster-state=new --auto-compaction-retention 1 -cors=*",
        expected: |config| {
            is_named(config, "etcd01", "/etcd");
            serves(config, "http://127.0.0.1", "http://127.0.0.1");
            config.listen_metrics_urls = list(&["http://127.0.0.1:2381"]);
            config.quota_backend_bytes = 8_000_000_000;
            config.initial_cluster = "etcd01=http://127.0.0.1:2380".into();
            config.auto_compaction_retention = "1".into();
            config.cors = list(&["*"]);
        },
        ..NONE
    },
    StartLine {
        of: "Go projects, tests with a process",
        flags: "-name watcherTest -data-dir {dir} -initial-cluster-state new -initial-cluster-token watcherTest \
                -initial-cluster watcherTest=http://127.0.0.1:{peer} \
                -initial-advertise-peer-urls http://127.0.0.1:{peer} -listen-peer-urls http://127.0.0.1:{peer} \
                -listen-client-urls http://127.0.0.1:{client} -advertise-client-urls http://127.0.0.1:{client} --debug",
        expected: |config| {
            is_named(config, "watcherTest", "/etcd");
            serves(config, "http://127.0.0.1", "http://127.0.0.1");
            config.initial_cluster = "watcherTest=http://127.0.0.1:2380".into();
            config.initial_cluster_token = "watcherTest".into();
            config.log_level = LogLevel::Debug;
        },
        ..NONE
    },
    StartLine {
        of: "pods with a volume for the log",
        flags: "--name=etcd0 --advertise-client-urls=http://127.0.0.1:{client} \
                --listen-client-urls=http://0.0.0.0:{client} --listen-peer-urls=http://0.0.0.0:{peer} \
                --data-dir={dir}/data --wal-dir={dir}/wal --election-timeout=1000 --heartbeat-interval=100 \
                --snapshot-count=10000 --max-snapshots=5 --max-wals=5 \
                --initial-advertise-peer-urls=http://127.0.0.1:{peer} \
                --initial-cluster=etcd0=http://127.0.0.1:{peer} --initial-cluster-state=new \
                --initial-cluster-token=cluster0",
        expected: |config| {
            is_named(config, "etcd0", "/etcd/data");
            serves(config, "http://0.0.0.0", "http://127.0.0.1");
            config.wal_dir = Some("/etcd/wal".into());
            config.initial_cluster = "etcd0=http://127.0.0.1:2380".into();
            config.initial_cluster_token = "cluster0".into();
        },
        ..NONE
    },
];

fn is_kubeadm(config: &mut Config) {
    is_named(config, "node", "/etcd");
    serves(config, "https://10.0.0.5", "https://10.0.0.5");
    config.listen_client_urls.insert(0, "https://127.0.0.1:2379".into());
    config.listen_metrics_urls = list(&["http://127.0.0.1:2381"]);
    config.initial_cluster = "node=https://10.0.0.5:2380".into();
    config.watch_progress_notify_interval = Duration::from_secs(5);
    for (tls, name) in [(&mut config.client_tls, "server"), (&mut config.peer_tls, "peer")] {
        tls.cert_file = Some(format!("/pki/{name}.crt").into());
        tls.key_file = Some(format!("/pki/{name}.key").into());
        tls.trusted_ca_file = Some("/pki/ca.crt".into());
        tls.client_cert_auth = true;
    }
}
