//! The table of all settings.
//!
//! Each row has the flag, a placeholder for its value, its default, its help, and the code that sets the value. Three
//! parts are optional. `in` is the path in etcd's configuration file, if that differs from the flag name. `differs`
//! describes a difference from etcd. `warns` is like `differs`, but is also logged when the setting is used.
//! The help of a setting that isn't stable ends in `(experimental)`: see `docs/reference/stability.md`.
//!
//! Ignoring a setting (with `warns`) is allowed only if doing so cannot affect data, identity, addresses or security.
//! Every other setting must be either honoured or rejected.

use folkmoot_server::config::console::ConsoleMode;
use folkmoot_server::config::problems::ProblemMetrics;
use folkmoot_server::config::{Gate, LogRotation, Quota};

use super::value::{
    any_duration, any_number, any_switch, any_text, debug_level, duration_into, former_ca_file, former_gate,
    hosts_into, lifetime_into, limit_into, list_into, log_format, log_level, none, number_into, only,
    path_into, seconds_into, switch_into, text_into, time_above_zero_into, urls_into,
};
use super::{DURATION, FORMER, SWITCH, Setting};

macro_rules! settings {
    ($($group:tt { $($flag:literal $value:tt $default:literal $help:literal
        $(in $file:literal)? $(differs $differs:literal)? $(warns $warning:literal)? => $set:expr;)* })*) => {
        /// All settings. Their values are applied in this order.
        pub static SETTINGS: &[Setting] = &[$($(Setting {
            flag: $flag,
            value: $value,
            default: $default,
            help: $help,
            group: $group,
            file: concat!($($file)?),
            differs: concat!($($differs)? $($warning)?),
            has_warning: !concat!($($warning)?).is_empty(),
            set: $set,
        },)*)*];
    };
}

settings! {
    "Member" {
        "name" "NAME" "default" "Name of this member, as in --initial-cluster" =>
            |config, text| text_into(&mut config.name, text);
        "zone" "NAME" "" "Zone of this member; clients with the same FOLKMOOT_ZONE prefer it" differs "not in etcd" =>
            |config, text| text_into(&mut config.zone, text);
        "data-dir" "DIR" "<name>.folkmoot" "Data directory" differs "the default ends in .etcd only if such a directory exists" =>
            |config, text| { config.data_dir = text.into(); Ok(()) };
        "wal-dir" "DIR" "the data directory" "Directory for the write-ahead log, for example on a disk of its own"
            differs "the log is in a folder named by the member ID" =>
            |config, text| path_into(&mut config.wal_dir, text);
        "config-file" "FILE" "" "Read all settings from this YAML or JSON file, and ignore other flags and variables"
            differs "unknown keys are rejected, and durations may be text such as 10s" =>
            |_, _| Err("a configuration file cannot include another one".into());
        "cluster-file" "FILE" "" "Take the defaults of all settings from this file of folkmoot cluster init; -FILE may be missing"
            differs "not in etcd" => any_text;
        "listen-client-urls" "URL,..." "http://localhost:2379" "URLs to listen on for clients; 0.0.0.0 includes IPv6, and port 0 selects a free port" =>
            |config, text| urls_into(&mut config.listen_client_urls, text);
        "listen-client-http-urls" "URL,..." "" "URLs to listen on for HTTP requests only; --listen-client-urls then serve only gRPC" =>
            |config, text| urls_into(&mut config.listen_client_http_urls, text);
        "listen-peer-urls" "URL,..." "http://localhost:2380" "URLs to listen on for other members" differs "only http and https" =>
            |config, text| urls_into(&mut config.listen_peer_urls, text);
        "heartbeat-interval" "MS" "100" "Interval of the leader's heartbeats, in milliseconds" =>
            |config, text| number_into(&mut config.heartbeat_ms, text);
        "election-timeout" "MS" "1000" "Time without a heartbeat until an election, in milliseconds; at least 5 heartbeat intervals" =>
            |config, text| number_into(&mut config.election_ms, text);
        "initial-election-tick-advance" SWITCH "true" "Shorten the first election timeout"
            warns "no effect: the first election has no timeout of its own" =>
            |config, text| switch_into(&mut config.initial_election_tick_advance, text);
        "snapshot-count" "N" "10000" "Log entries between two snapshots"
            warns "no effect: a snapshot is created when another member needs it" =>
            |config, text| number_into(&mut config.snapshot_count, text);
        "snapshot-catchup-entries" "N" "5000" "Log entries to keep for slow followers; 16 times as many while one lags behind" =>
            |config, text| number_into(&mut config.snapshot_catchup_entries, text);
        "max-snapshots" "N" "5" "Snapshot files to keep" warns "no effect: snapshots are not kept after their transfer" =>
            any_number;
        "max-wals" "N" "5" "Files of the write-ahead log to keep"
            warns "no effect: files are removed as soon as they are not needed" => any_number;
        "quota-backend-bytes" "BYTES" "0" "Database size above which writes are rejected; 0 is 2 GiB, negative is no limit" =>
            |config, text| number_into(&mut config.quota_backend_bytes, text);
        "storage-engine" "rocksdb|btree|memory" "that of the data directory, else rocksdb" "Storage engine; folkmoot convert changes it for existing data (experimental)"
            differs "not in etcd" =>
            |config, text| text.parse().map(|kind| config.storage_engine = Some(kind));
        "block-cache-bytes" "BYTES" "0" "Size of the database's read cache; 0 is 1/16 of the memory of the machine or cgroup, at most 512 MiB"
            differs "not in etcd" =>
            |config, text| number_into(&mut config.block_cache_bytes, text);
        "memory-mlock" SWITCH "false" "Keep the memory of this process in RAM; needs the capability IPC_LOCK or an unlimited ulimit -l" =>
            |config, text| switch_into(&mut config.memory_mlock, text);
        "backend-batch-interval" DURATION "0" "Longest time between two commits of the database"
            warns "no effect: a write is durable when it is acknowledged" => any_duration;
        "backend-batch-limit" "N" "0" "Most operations between two commits of the database"
            warns "no effect: a write is durable when it is acknowledged" => any_number;
        "backend-bbolt-freelist-type" "map|array" "map" "Free list of the database"
            warns "no effect: the database is not bbolt" => |_, text| only(&["map", "array", ""], text);
        "bootstrap-defrag-threshold-megabytes" "MIB" "0" "Defragment at the start if that frees as much"
            warns "no effect: the database reclaims space by itself" => any_number;
        "max-txn-ops" "N" "128" "Maximum number of operations per transaction" =>
            |config, text| number_into(&mut config.max_txn_ops, text);
        "max-request-bytes" "BYTES" "1572864" "Maximum size of a write request"
            differs "a value above 33554432 is lowered to that" =>
            |config, text| number_into(&mut config.max_request_bytes, text);
        "max-concurrent-streams" "N" "65536" "Maximum number of concurrent gRPC streams per connection"
            differs "the default is 4294967295 in etcd" =>
            |config, text| limit_into(&mut config.max_concurrent_streams, text);
        "grpc-keepalive-min-time" DURATION "5s" "Shortest interval at which clients may send pings"
            differs "a connection is closed after 100 early pings in a row, in etcd after 3" =>
            |config, text| duration_into(&mut config.limits.ping_interval, text);
        "grpc-keepalive-interval" DURATION "2h" "Interval of pings on idle connections; 0 disables them" =>
            |config, text| duration_into(&mut config.keepalive_interval, text);
        "grpc-keepalive-timeout" DURATION "20s" "Time without a reply to a ping until the connection is closed" =>
            |config, text| duration_into(&mut config.keepalive_timeout, text);
        "raft-read-timeout" DURATION "5s" "Time without a message until the connection to a member is closed"
            warns "no effect: it is 3s" => any_duration;
        "raft-write-timeout" DURATION "5s" "Timeout of writes to other members"
            warns "no effect: a connection without replies is closed after 3s" => any_duration;
        "socket-reuse-port" SWITCH "false" "Share the ports with other processes" in "socket-options.reuse-port"
            warns "no effect: a port belongs to one process" => any_switch;
        "socket-reuse-address" SWITCH "false" "Bind ports whose former connections are still closing"
            in "socket-options.reuse-address" warns "no effect: it is always enabled" => any_switch;
    }
    "Cluster" {
        "advertise-client-urls" "URL,..." "the URLs listened on" "Client URLs to advertise; required with --listen-client-urls" =>
            |config, text| urls_into(&mut config.advertise_client_urls, text);
        "initial-advertise-peer-urls" "URL,..." "http://localhost:2380" "Peer URLs to advertise to the other members" =>
            |config, text| urls_into(&mut config.initial_advertise_peer_urls, text);
        "initial-cluster" "NAME=URL,..." "only this member" "All members of a new cluster, with their peer URLs"
            differs "host names are compared as text, not by their addresses" =>
            |config, text| text_into(&mut config.initial_cluster, text);
        "initial-cluster-token" "TEXT" "etcd-cluster" "Token of a new cluster; distinguishes clusters with the same members" =>
            |config, text| text_into(&mut config.initial_cluster_token, text);
        "initial-cluster-state" "new|existing|auto" "new" "Create a cluster once all initial members report that they are empty, or only join an existing one; auto is like new, and also replaces a member that has lost its data" =>
            |config, text| only(&["new", "existing", "auto"], text).and_then(|()| text_into(&mut config.initial_cluster_state, text));
        "strict-reconfig-check" SWITCH "true" "Reject membership changes that would cost the quorum" =>
            |config, text| switch_into(&mut config.strict_reconfig_check, text);
        "max-learners" "N" "1" "Maximum number of learners" =>
            |config, text| number_into(&mut config.max_learners, text);
        "pre-vote" SWITCH "true" "Ask for votes before an election, so that a member that returns does not disturb the leader"
            warns "no effect: pre-vote is always enabled" =>
            |config, text| switch_into(&mut config.pre_vote, text);
        "discovery-token" "TEXT" "" "Name of a new cluster whose members find each other in an etcd v3 store" in "discovery-config.token" =>
            |config, text| text_into(&mut config.discovery.token, text);
        "discovery-endpoints" "HOST:PORT,..." "" "Client addresses of that store" in "discovery-config.client.endpoints" =>
            |config, text| list_into(&mut config.discovery.endpoints, text);
        "discovery-dial-timeout" DURATION "2s" "Timeout of a connection attempt to that store" in "discovery-config.client.dial-timeout" =>
            |config, text| duration_into(&mut config.discovery.dial_timeout, text);
        "discovery-request-timeout" DURATION "5s" "Timeout of a request to that store" in "discovery-config.client.request-timeout" =>
            |config, text| duration_into(&mut config.discovery.request_timeout, text);
        "discovery-keepalive-time" DURATION "2s" "Interval of pings to that store" in "discovery-config.client.keepalive-time"
            warns "no effect: a lost connection is detected by the request timeout" => any_duration;
        "discovery-keepalive-timeout" DURATION "6s" "Time without a reply to a ping" in "discovery-config.client.keepalive-timeout"
            warns "no effect: a lost connection is detected by the request timeout" => any_duration;
        "discovery-insecure-transport" SWITCH "true" "Allow connections to that store without TLS" in "discovery-config.client.secure.insecure-transport" =>
            |config, text| switch_into(&mut config.discovery.insecure_transport, text);
        "discovery-insecure-skip-tls-verify" SWITCH "false" "Accept any certificate of that store, for tests only" in "discovery-config.client.secure.insecure-skip-tls-verify" =>
            |config, text| switch_into(&mut config.discovery.insecure_skip_tls_verify, text);
        "discovery-cert" "FILE" "" "Client certificate for that store (PEM)" in "discovery-config.client.secure.cert" =>
            |config, text| path_into(&mut config.discovery.cert, text);
        "discovery-key" "FILE" "" "Private key of --discovery-cert (PEM)" in "discovery-config.client.secure.key" =>
            |config, text| path_into(&mut config.discovery.key, text);
        "discovery-cacert" "FILE" "" "Authorities that sign the certificates of that store (PEM)" in "discovery-config.client.secure.cacert" =>
            |config, text| path_into(&mut config.discovery.cacert, text);
        "discovery-user" "NAME[:PASSWORD]" "" "User to authenticate as in that store" in "discovery-config.client.auth.username"
            differs "a password is never asked for" =>
            |config, text| text_into(&mut config.discovery.user, text);
        "discovery-password" "PASSWORD" "" "Password of --discovery-user" in "discovery-config.client.auth.password" =>
            |config, text| text_into(&mut config.discovery.password, text);
        "discovery-srv" "DOMAIN" "" "Domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp name the members of a new cluster" =>
            |config, text| text_into(&mut config.discovery.srv, text);
        "discovery-srv-name" "TEXT" "" "Suffix of the service in these records: _etcd-server-TEXT._tcp" =>
            |config, text| text_into(&mut config.discovery.srv_name, text);
        "discovery-fallback" "exit|proxy" "exit" "Action after a failed discovery"
            warns "no effect: a failed discovery always ends the process" => |_, text| only(&["exit", "proxy"], text);
    }
    "History" {
        "auto-compaction-mode" "periodic|revision" "periodic" "Keep the history by age (periodic) or by number of revisions (revision)" =>
            |config, text| text_into(&mut config.auto_compaction_mode, text);
        "auto-compaction-retention" "AMOUNT" "0" "History to keep: a duration, a number of hours, or a number of revisions; 0 keeps all" =>
            |config, text| text_into(&mut config.auto_compaction_retention, text);
        "compact-near-quota" SWITCH "true, but false under the name etcd outside the image" "Near the quota or a full volume, compact the oldest history, reclaim its space, and slow down its heavy writers"
            differs "not in etcd" =>
            |config, text| switch_into(config.compact_near_quota.get_or_insert_default(), text);
        "compaction-batch-limit" "N" "0" "Rows to examine per step of a compaction, fewer if they are large and clients write; 0 is 1000" =>
            |config, text| number_into(&mut config.compaction_batch_limit, text);
        "compaction-sleep-interval" DURATION "0" "Pause between the steps of a compaction; 0 is 10ms" =>
            |config, text| duration_into(&mut config.compaction_sleep_interval, text);
        "watch-progress-notify-interval" DURATION "0" "Interval of progress notifications on idle watches; 0 is 10m" =>
            |config, text| duration_into(&mut config.watch_progress_notify_interval, text);
    }
    "Backups" {
        "backup-to" "URL" "" "Destination of scheduled backups: file:///DIRECTORY or s3://BUCKET/PREFIX; S3 reads variables such as AWS_REGION, AWS_CA_BUNDLE and HTTPS_PROXY" differs "not in etcd" =>
            |config, text| text_into(&mut config.backups.to, text);
        "backup-interval" DURATION "1h" "Time between full backups" differs "not in etcd" =>
            |config, text| time_above_zero_into(&mut config.backups.interval, text);
        "backup-changes-interval" DURATION "10s" "Time between uploads of the newest changes; 0 disables them" differs "not in etcd" =>
            |config, text| duration_into(&mut config.backups.changes_interval, text);
        "backup-keep" "PERIODS" "24h,7d,4w" "Keep all backups of the first period, and one for each unit of the others" differs "not in etcd" =>
            |config, text| text.parse().map(|keep| config.backups.keep = keep).map_err(str::to_owned);
        "backup-key-file" "FILE" "" "Encrypt backups with the 32 or more random bytes in this file" differs "not in etcd" =>
            |config, text| path_into(&mut config.backups.key_file, text);
        "restore-if-empty" SWITCH "false" "Restore the newest backup of --backup-to if all initial members are empty" differs "not in etcd" =>
            |config, text| switch_into(&mut config.backups.restore_if_empty, text);
        "abandon-history" "NAME" "" "Allow a start without the writes in the current backups; the log has NAME" differs "not in etcd" =>
            |config, text| text_into(&mut config.backups.abandoned_history, text);
    }
    "Security" {
        "cert-file" "FILE" "" "Certificate for clients (PEM); enables TLS" in "client-transport-security.cert-file" =>
            |config, text| path_into(&mut config.client_tls.cert_file, text);
        "key-file" "FILE" "" "Private key of --cert-file (PEM)" in "client-transport-security.key-file" =>
            |config, text| path_into(&mut config.client_tls.key_file, text);
        "client-cert-file" "FILE" "as --cert-file" "Certificate for connections that this member opens to a client URL (PEM)" in "client-transport-security.client-cert-file"
            warns "no effect: the JSON gateway needs no connection to a client URL" =>
            |config, text| path_into(&mut config.client_tls.client_cert_file, text);
        "client-key-file" "FILE" "as --key-file" "Private key of --client-cert-file (PEM)" in "client-transport-security.client-key-file"
            warns "no effect: the JSON gateway needs no connection to a client URL" =>
            |config, text| path_into(&mut config.client_tls.client_key_file, text);
        "trusted-ca-file" "FILE" "" "Authorities that sign the certificates of clients (PEM)" in "client-transport-security.trusted-ca-file" =>
            |config, text| path_into(&mut config.client_tls.trusted_ca_file, text);
        "client-cert-auth" SWITCH "false" "Require a certificate from every client" in "client-transport-security.client-cert-auth"
            differs "requires --trusted-ca-file" =>
            |config, text| switch_into(&mut config.client_tls.client_cert_auth, text);
        "client-crl-file" "FILE" "" "Revoked certificates of clients" in "client-transport-security.crl-file" differs "not in etcd's file" =>
            |config, text| path_into(&mut config.client_tls.crl_file, text);
        "client-cert-allowed-cn" "NAME,..." "" "Common names that the certificate of a client may have" in "client-transport-security.allowed-cn" differs "only in etcd's file" =>
            |config, text| list_into(&mut config.client_tls.allowed_cn, text);
        "client-cert-allowed-hostname" "HOST,..." "" "Hosts of which the certificate of a client must cover one" in "client-transport-security.allowed-hostname" =>
            |config, text| list_into(&mut config.client_tls.allowed_hostname, text);
        "auto-tls" SWITCH "false" "Use a self-signed certificate for clients" in "client-transport-security.auto-tls" =>
            |config, text| switch_into(&mut config.client_tls.auto_tls, text);
        "peer-cert-file" "FILE" "" "Certificate for other members (PEM); enables TLS between members" in "peer-transport-security.cert-file" =>
            |config, text| path_into(&mut config.peer_tls.cert_file, text);
        "peer-key-file" "FILE" "" "Private key of --peer-cert-file (PEM)" in "peer-transport-security.key-file" =>
            |config, text| path_into(&mut config.peer_tls.key_file, text);
        "peer-client-cert-file" "FILE" "as --peer-cert-file" "Certificate for connections that this member opens to others (PEM)" in "peer-transport-security.client-cert-file" =>
            |config, text| path_into(&mut config.peer_tls.client_cert_file, text);
        "peer-client-key-file" "FILE" "as --peer-key-file" "Private key of --peer-client-cert-file (PEM)" in "peer-transport-security.client-key-file" =>
            |config, text| path_into(&mut config.peer_tls.client_key_file, text);
        "peer-trusted-ca-file" "FILE" "" "Authorities that sign the certificates of members (PEM)" in "peer-transport-security.trusted-ca-file" =>
            |config, text| path_into(&mut config.peer_tls.trusted_ca_file, text);
        "peer-client-cert-auth" SWITCH "false" "Require a certificate from every member that connects" in "peer-transport-security.client-cert-auth"
            differs "requires --peer-trusted-ca-file" =>
            |config, text| switch_into(&mut config.peer_tls.client_cert_auth, text);
        "peer-crl-file" "FILE" "" "Revoked certificates of members" in "peer-transport-security.crl-file" differs "not in etcd's file" =>
            |config, text| path_into(&mut config.peer_tls.crl_file, text);
        "peer-cert-allowed-cn" "NAME,..." "" "Common names that the certificate of a member may have" in "peer-transport-security.allowed-cn" =>
            |config, text| list_into(&mut config.peer_tls.allowed_cn, text);
        "peer-cert-allowed-hostname" "HOST,..." "" "Hosts of which the certificate of a member must cover one" in "peer-transport-security.allowed-hostname" =>
            |config, text| list_into(&mut config.peer_tls.allowed_hostname, text);
        "peer-skip-client-san-verification" SWITCH "false" "Accept certificates of members that do not cover the host of their peer URL" in "peer-transport-security.skip-client-san-verification" =>
            |config, text| switch_into(&mut config.peer_tls.skip_client_san_verification, text);
        "peer-auto-tls" SWITCH "false" "Use a self-signed certificate between members" in "peer-transport-security.auto-tls" =>
            |config, text| switch_into(&mut config.peer_tls.auto_tls, text);
        "self-signed-cert-validity" "YEARS" "1" "Validity of self-signed certificates, in years" =>
            |config, text| number_into(&mut config.tls_protocol.self_signed_cert_validity, text);
        "cert-hosts" "HOST,..." "" "More hosts in the certificate that --cluster-file gives a member for its clients, such as a load balancer's"
            differs "not in etcd" => |config, text| hosts_into(&mut config.cert_hosts, text);
        "cert-lifetime" DURATION "90d" "Validity of the certificates of --cluster-file; each is renewed after a third of it (experimental)"
            differs "not in etcd" => |config, text| lifetime_into(&mut config.cert_lifetime, text);
        "cipher-suites" "SUITE,..." "all that are supported" "Cipher suites for TLS 1.2, by their IANA names" differs "weak ones are ignored" =>
            |config, text| list_into(&mut config.tls_protocol.cipher_suites, text);
        "tls-min-version" "TLS1.2|TLS1.3" "TLS1.2" "Oldest version of TLS" =>
            |config, text| text_into(&mut config.tls_protocol.min_version, text);
        "tls-max-version" "TLS1.2|TLS1.3" "" "Newest version of TLS" =>
            |config, text| text_into(&mut config.tls_protocol.max_version, text);
        "cors" "ORIGIN,..." "" "Origins whose web pages may send requests, such as https://app.example; * for all"
            differs "other origins are refused by default" =>
            |config, text| list_into(&mut config.cors, text);
        "host-whitelist" "HOST,..." "" "Accepted values of the Host header without TLS; * for all"
            differs "foreign domain names are refused on loopback by default" =>
            |config, text| list_into(&mut config.host_whitelist, text);
        "auth-token" "TYPE[,OPTIONS]" "simple" "Tokens of users: simple, or jwt with its options" =>
            |config, text| text_into(&mut config.auth_token, text);
        "auth-token-ttl" "SECONDS" "300" "Time without a request after which a simple token expires, in seconds; 0 is 300" =>
            |config, text| seconds_into(&mut config.auth_token_ttl, text);
        "bcrypt-cost" "COST" "10" "Cost of the password hashes, from 4 to 31" differs "other values are rejected" =>
            |config, text| match text.parse::<u32>() {
                Ok(cost @ 4..=31) => { config.bcrypt_cost = cost; Ok(()) }
                _ => Err("expected a number from 4 to 31".into()),
            };
        "auth-file" "FILE" "" "Create the users in this JSON file and enable authentication, before accepting clients" differs "not in etcd" =>
            |config, text| path_into(&mut config.auth_file, text);
        "issuers-file" "FILE" "" "Accept tokens of the OpenID Connect issuers in this YAML file as passwords" differs "not in etcd" =>
            |config, text| path_into(&mut config.issuers_file, text);
        "audit-log" "FILE" "" "Write one line per decision about a request to this file" differs "not in etcd" =>
            |config, text| path_into(&mut config.audit_log, text);
    }
    "Limits" {
        "max-memory-bytes" "BYTES" "0" "Resident memory above which the connections that use most of it are closed; 0 is 80 % of the memory of the machine or cgroup"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.memory_bytes, text);
        "max-connections" "N" "0" "Maximum number of client connections; 0 derives it from the limits of open files and memory"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.connections, text);
        "max-connections-per-address" "N" "0" "Maximum number of connections from one IP address; 0 is no limit (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.connections_per_address, text);
        "tls-handshake-timeout" DURATION "5s" "Time for a TLS handshake (experimental)"
            differs "not in etcd" => |config, text| time_above_zero_into(&mut config.tls_protocol.handshake_timeout, text);
        "request-header-timeout" DURATION "5s" "Time for the first bytes of a connection, and for the headers of an HTTP/2 request (experimental)"
            differs "not in etcd" => |config, text| duration_into(&mut config.limits.header_timeout, text);
        "request-idle-timeout" DURATION "30s" "Longest pause in the body of a request, and time for the next HTTP/1 headers (experimental)"
            differs "not in etcd" => |config, text| duration_into(&mut config.limits.idle_timeout, text);
        "max-header-bytes" "BYTES" "16384" "Maximum size of the headers of a request (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.header_bytes, text);
        "max-range-bytes" "BYTES" "0" "Maximum estimated size of the response to a range; 0 is no limit (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.range_bytes, text);
        "max-watches" "N" "1000000" "Maximum number of watches"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.watches, text);
        "max-watches-per-connection" "N" "100000" "Maximum number of watches per connection (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.watches_per_connection, text);
        "watch-buffer-bytes" "BYTES" "262144" "Unsent events of one watch stream, above which it later catches up from the history (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.watch_buffer_bytes, text);
        "max-leases" "N" "2000000" "Maximum number of leases; a small memory limit or quota lowers it (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.leases, text);
        "max-users" "N" "10000" "Maximum number of users"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.users, text);
        "max-roles" "N" "10000" "Maximum number of roles (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.roles, text);
        "max-login-failures" "N" "10" "Wrong passwords per minute for one user from one address; ten times as many for all users (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.login_failures, text);
        "password-hash-threads" "N" "0" "Threads that hash passwords; 0 is one per two processors, at most 4 (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.password_threads, text);
        "write-window-bytes" "BYTES" "4194304" "Size of the writes in flight, plus 2 KiB each, above which connections and key prefixes are queued fairly (experimental)"
            differs "not in etcd" => |config, text| number_into(&mut config.limits.write_window_bytes, text);
        "write-prefixes" "PREFIX,..." "/registry/events/,/registry/leases/,/registry/minions/,/registry/pods/" "Key prefixes whose writes have a fair share and metrics of their own (experimental)"
            differs "not in etcd" => |config, text| list_into(&mut config.write_prefixes, text);
        "prefix-quotas" "QUOTA,..." "" "Limits on the live keys below prefixes, each as PREFIX:keys=N or PREFIX:bytes=N (experimental)"
            differs "not in etcd" => |config, text| { config.prefix_quotas = Quota::parse_list(text)?; Ok(()) };
        "service-quotas" "QUOTA,..." "100000 keys, and 1/16 of the quota in bytes" "Limits on the live keys of each service of service add, as [ENVIRONMENT/]SERVICE:keys=N or :bytes=N; * stands for all others (experimental)"
            differs "not in etcd" => |config, text| { config.service_quotas = Quota::parse_list(text)?; Ok(()) };
    }
    "Monitoring" {
        "listen-metrics-urls" "URL,..." "" "More URLs for /metrics and the health checks" =>
            |config, text| urls_into(&mut config.listen_metrics_urls, text);
        "metrics" "basic|extensive" "basic" "Include histograms of gRPC calls (extensive)" =>
            |config, text| only(&["basic", "extensive", ""], text).map(|()| config.extensive_metrics = text == "extensive");
        "enable-grpc-gateway" SWITCH "true" "Serve the API as JSON over HTTP" =>
            |config, text| switch_into(&mut config.enable_grpc_gateway, text);
        "console" "on|read-only|off" "" "Serve the web console at /console/; on by default, unless the gateway is off"
            differs "not in etcd" => |config, text| {
                config.console_mode = match text {
                    "" => None,
                    // YAML reads `on` and `off` as booleans.
                    "on" | "true" => Some(ConsoleMode::On),
                    "read-only" => Some(ConsoleMode::ReadOnly),
                    "off" | "false" => Some(ConsoleMode::Off),
                    _ => return only(&["on", "read-only", "off"], text),
                };
                Ok(())
            };
        "problem-metrics" "off|kinds|subjects" "kinds" "Export the problems of applications; kinds shows their names only to a scraper with a login, subjects to anyone"
            differs "not in etcd" => |config, text| {
                config.problem_metrics = match text {
                    "kinds" => ProblemMetrics::Kinds,
                    "subjects" => ProblemMetrics::Subjects,
                    // YAML reads `off` as a boolean.
                    "off" | "false" => ProblemMetrics::Off,
                    _ => return only(&["off", "kinds", "subjects"], text),
                };
                Ok(())
            };
        "enable-pprof" SWITCH "false" "Serve profiles under /debug/pprof/"
            differs "only the profiles of processor time and of memory by part of the server" =>
            |config, text| switch_into(&mut config.enable_pprof, text);
        "enable-distributed-tracing" SWITCH "false" "Export a span for each sampled request, by OTLP over gRPC" =>
            |config, text| switch_into(&mut config.tracing.enabled, text);
        "distributed-tracing-address" "HOST:PORT" "localhost:4317" "Collector of the traces" =>
            |config, text| text_into(&mut config.tracing.address, text);
        "distributed-tracing-service-name" "NAME" "etcd" "Service name in the traces" =>
            |config, text| text_into(&mut config.tracing.service_name, text);
        "distributed-tracing-instance-id" "ID" "" "Instance in the traces" =>
            |config, text| text_into(&mut config.tracing.instance_id, text);
        "distributed-tracing-sampling-rate" "N" "0" "Traces per million requests; a traceparent header overrides it" =>
            |config, text| number_into(&mut config.tracing.sampling_rate, text);
    }
    "Logs" {
        "logger" "zap" "zap" "Kind of logger" => |_, text| only(&["zap"], text);
        "log-level" "LEVEL" "info" "Minimum level: debug, info, warn or error; panic and fatal are the same as error" =>
            |config, text| log_level(&mut config.log_level, text);
        "log-format" "json|console" "json" "One JSON object per line, or readable text" =>
            |config, text| log_format(&mut config.log_format, text);
        "log-outputs" "OUTPUT,..." "default" "Destinations of the log: stderr, stdout or files; default is stderr" =>
            |config, text| list_into(&mut config.log_outputs, text);
        "enable-log-rotation" SWITCH "false" "Rotate the file in --log-outputs" =>
            |config, text| switch_into(&mut config.enable_log_rotation, text);
        "log-rotation-config-json" "JSON" r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#
            "Rotation: size in MiB, age in days and number of old files; 0 is no limit" =>
            |config, text| {
                if !text.is_empty() {
                    config.log_rotation = LogRotation::parse(text)?;
                }
                Ok(())
            };
        "disable-log-sampling" SWITCH "false" "Log all of many equal lines" warns "no effect: only warnings that clients can cause are sampled" => any_switch;
        "warning-unary-request-duration" DURATION "0" "Log requests that take longer; 0 is 300ms" =>
            |config, text| duration_into(&mut config.warning_unary_request_duration, text);
        "warning-apply-duration" DURATION "0" "Log writes that take longer to apply; 0 is 100ms" =>
            |config, text| duration_into(&mut config.warning_apply_duration, text);
    }
    "Checks" {
        "feature-gates" "NAME=BOOL,..." "" "Feature gates, with etcd's names, such as InitialCorruptCheck=true"
            differs "only InitialCorruptCheck, CompactHashCheck and LeaseCheckpoint have an effect" =>
            |config, text| config.feature_gates.set_from(text);
        "auto-repair" SWITCH "true" "Replace damaged data with the leader's while a majority is intact, at most once a day (experimental)" differs "not in etcd" =>
            |config, text| switch_into(&mut config.auto_repair, text);
        "scrub-interval" DURATION "6h" "Pause between two passes of the scrub, which slowly checks the stored data; 0 disables it (experimental)" differs "not in etcd" =>
            |config, text| duration_into(&mut config.scrub_interval, text);
        "corrupt-check-time" DURATION "0" "Interval at which the leader compares the stored keys of all members; 0 disables it" =>
            |config, text| duration_into(&mut config.corrupt_check_time, text);
        "compact-hash-check-time" DURATION "1m" "Shortest interval of the same check after compactions, with the feature gate CompactHashCheck" =>
            |config, text| time_above_zero_into(&mut config.compact_hash_check_time, text);
        "downgrade-check-time" DURATION "5s" "Interval of checks during a downgrade" warns "no effect: downgrades are not supported" =>
            any_duration;
    }
    "Unsafe" {
        "force-new-cluster" SWITCH "false" "Remove all other members at this start; only after the permanent loss of a majority"
            differs "acts once, bumps the revision, and is refused while the cluster has a majority" =>
            |config, text| switch_into(&mut config.force_new_cluster, text);
        "unsafe-no-fsync" SWITCH "false" "Do not sync writes to disk: a crash of the machine may lose acknowledged writes" =>
            |config, text| switch_into(&mut config.unsafe_no_fsync, text);
    }
    FORMER {
        "experimental-initial-corrupt-check" SWITCH "" "Former flag of the feature gate InitialCorruptCheck" warns "deprecated: use --feature-gates=InitialCorruptCheck=true|false" =>
            |config, text| former_gate(config, "experimental-initial-corrupt-check", Gate::InitialCorruptCheck, text);
        "experimental-compact-hash-check-enabled" SWITCH "" "Former flag of the feature gate CompactHashCheck" warns "deprecated: use --feature-gates=CompactHashCheck=true|false" =>
            |config, text| former_gate(config, "experimental-compact-hash-check-enabled", Gate::CompactHashCheck, text);
        "experimental-enable-lease-checkpoint" SWITCH "" "Former flag of the feature gate LeaseCheckpoint" warns "deprecated: use --feature-gates=LeaseCheckpoint=true|false" =>
            |config, text| former_gate(config, "experimental-enable-lease-checkpoint", Gate::LeaseCheckpoint, text);
        "experimental-enable-lease-checkpoint-persist" SWITCH "" "Former flag of the feature gate LeaseCheckpointPersist" warns "deprecated: use --feature-gates=LeaseCheckpointPersist=true|false" =>
            |config, text| former_gate(config, "experimental-enable-lease-checkpoint-persist", Gate::LeaseCheckpointPersist, text);
        "experimental-txn-mode-write-with-shared-buffer" SWITCH "" "Former flag of the feature gate TxnModeWriteWithSharedBuffer" warns "deprecated: use --feature-gates=TxnModeWriteWithSharedBuffer=true|false" =>
            |config, text| former_gate(config, "experimental-txn-mode-write-with-shared-buffer", Gate::TxnModeWriteWithSharedBuffer, text);
        "experimental-stop-grpc-service-on-defrag" SWITCH "" "Former flag of the feature gate StopGRPCServiceOnDefrag" warns "deprecated: use --feature-gates=StopGRPCServiceOnDefrag=true|false" =>
            |config, text| former_gate(config, "experimental-stop-grpc-service-on-defrag", Gate::StopGrpcServiceOnDefrag, text);
        "experimental-set-member-localaddr" SWITCH "" "Former flag of the feature gate SetMemberLocalAddr" warns "deprecated: use --feature-gates=SetMemberLocalAddr=true|false" =>
            |config, text| former_gate(config, "experimental-set-member-localaddr", Gate::SetMemberLocalAddr, text);
        "ca-file" "FILE" "" "Former name of --trusted-ca-file" in "client-transport-security.ca-file" warns "deprecated: use --trusted-ca-file" =>
            |config, text| former_ca_file(&mut config.client_tls.trusted_ca_file, text);
        "peer-ca-file" "FILE" "" "Former name of --peer-trusted-ca-file" in "peer-transport-security.ca-file" warns "deprecated: use --peer-trusted-ca-file" =>
            |config, text| former_ca_file(&mut config.peer_tls.trusted_ca_file, text);
        "debug" SWITCH "false" "Log all events" warns "deprecated: use --log-level=debug" =>
            |config, text| debug_level(&mut config.log_level, text);
        "log-output" "OUTPUT" "default" "Destination of the log" warns "deprecated: use --log-outputs" =>
            |config, text| list_into(&mut config.log_outputs, text);
        "log-package-levels" "LEVELS" "" "Levels of single packages" warns "no effect: see --log-level" => any_text;
        "enable-v2" SWITCH "false" "Serve the v2 API" warns "no effect: only the v3 API is served" => any_switch;
        "experimental-enable-v2v3" "PREFIX" "" "Serve the v2 API from the v3 store" warns "no effect: only the v3 API is served" =>
            any_text;
        "v2-deprecation" "PHASE" "write-only" "Use of v2 data" warns "no effect: only the v3 API is served" => any_text;
        "discovery" "URL" "" "Discovery by a v2 store" differs "removed in etcd 3.7, too" =>
            |_, text| none(text, "discovery by a v2 store was removed: use --discovery-token and --discovery-endpoints");
        "discovery-proxy" "URL" "" "HTTP proxy for the discovery by a v2 store" warns "no effect: discovery by a v2 store was removed" =>
            any_text;
        "proxy" "off" "off" "Run as a proxy" differs "removed in etcd 3.6, too" =>
            |_, text| only(&["off"], text).map_err(|reason| format!("{reason}: the proxy of v2 requests was removed"));
        "proxy-failure-wait" "MS" "" "Setting of the former proxy" warns "no effect: the proxy was removed" => any_number;
        "proxy-refresh-interval" "MS" "" "Setting of the former proxy" warns "no effect: the proxy was removed" => any_number;
        "proxy-dial-timeout" "MS" "" "Setting of the former proxy" warns "no effect: the proxy was removed" => any_number;
        "proxy-write-timeout" "MS" "" "Setting of the former proxy" warns "no effect: the proxy was removed" => any_number;
        "proxy-read-timeout" "MS" "" "Setting of the former proxy" warns "no effect: the proxy was removed" => any_number;
        "cluster-active-size" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "cluster-remove-delay" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "cluster-sync-interval" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "config" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "force" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "max-result-buffer" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "max-retry-attempts" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "peer-heartbeat-interval" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "peer-election-timeout" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "retry-interval" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "snapshot" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "v" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "vv" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "test.coverprofile" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
        "test.outputdir" SWITCH "" "Setting of an early version" warns "no longer supported" => any_text;
    }
}
