use std::fs;
use std::os::unix::ffi::OsStringExt as _;

use folkmoot_server::Config;
use tempfile::TempDir;

use super::protection::ALLOW_OPEN;
use super::*;

/// Resolves variables of the form `A=1 B=2`.
fn on_host(variables: &str) -> Result<Config, String> {
    let pairs = variables.split_whitespace().map(|pair| pair.split_once('=').expect("has a value"));
    let environment = pairs.map(|(name, value)| (OsString::from(name), OsString::from(value)));
    resolve(Vec::new(), environment).map(|start| start.chosen.config)
}

struct Container(TempDir);

impl Container {
    fn with_volume(point: &str) -> Self {
        let container = Self(tempfile::tempdir().expect("temp dir"));
        container.write("proc/mounts", &format!("overlay / overlay rw 0 0\n/dev/sda /{point} ext4 rw 0 0\n"));
        container
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().expect("has a parent")).expect("is created");
        fs::write(path, text).expect("is written");
    }

    /// In `variables`, `~` stands for the container's root.
    fn start(&self, variables: &str) -> Result<Config, String> {
        on_host(&format!("{IMAGE_ROOT}=~ {variables}").replace('~', &self.0.path().to_string_lossy()))
    }
}

#[test]
fn no_combination_of_variables_that_asks_for_a_login_gives_an_open_store() {
    let container = Container::with_volume("data");
    container.write("etcd.yaml", "name: a");

    for name in ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE", "FOLKMOOT_ROOT_PASSWORD"] {
        for password in [None, Some(""), Some("no")] {
            for allow in [None, Some(""), Some("no"), Some("yse"), Some("YES")] {
                for file in [None, Some("~/etcd.yaml")] {
                    let pairs = [(name, password), (ALLOW_OPEN, allow), ("ETCD_CONFIG_FILE", file)];
                    let pairs =
                        pairs.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
                    let variables = Vec::from_iter(pairs).join(" ");

                    let has_login =
                        container.start(&variables).ok().map(|config| config.root_password.is_some());

                    let expected = match (password, allow) {
                        (Some("no"), _) => Some(true),
                        (_, Some("YES")) | (None, None) => Some(false),
                        _ => None,
                    };
                    assert_eq!(has_login, expected, "{variables}");
                }
            }
        }
    }
}

#[test]
fn a_password_that_is_not_text_is_refused() {
    let variable = (OsString::from("ETCD_ROOT_PASSWORD"), OsString::from_vec(vec![0xff]));
    assert!(resolve(Vec::new(), [variable]).expect_err("is refused").contains("UTF-8"));
}

#[test]
fn a_variable_that_cannot_be_honoured_is_refused_by_name() {
    let container = Container::with_volume("data");
    container.write("etcd.yaml", "name: a");

    for variable in [
        "ETCD_CLIENT_CERT_AUTH=true",
        "ETCD_AUTO_TLS=true",
        "ETCD_PEER_CERT_FILE=hidden",
        "ETCD_ENABLE_AUTH=true",
        "ETCD_PASSWORD=hidden",
        "ETCD_PW=hidden",
        "ETCD_SECRET=hidden",
        "ETCD_CREDENTIALS_FILE=hidden",
        "ETCD_SERVICE_PASSWORD=hidden",
        "ETCD_CACERT=hidden",
        "ETCD_USE_HTTPS=1",
        "ETCD_TLS_PORT=2379",
        "ETCD_BACKUP_KEY=hidden",
        "ETCD_ALLOW_ANONYMOUS=false",
        "ETCD_CERT_FILE_FILE=hidden",
        "ETCD_INITIAL_CLUSTER_STATE_FILE=hidden",
        "ETCD_CFG_NAME=hidden",
        "ETCD_LISTEN_CLIENT_URLS_FILE=hidden",
        "ALLOW_NONE_AUTHENTICATION_FILE=hidden",
        "ETCD_START_FROM_SNAPSHOT=yes",
        "ETCD_DISASTER_RECOVERY=yes",
    ] {
        for file in ["", "ETCD_CONFIG_FILE=~/etcd.yaml"] {
            let reason = container.start(&format!("{variable} {file}")).expect_err(variable);
            let (name, _) = variable.split_once('=').expect("has a value");
            assert!(reason.starts_with(name) && !reason.contains("hidden"), "{reason}");
        }
    }
}

#[test]
fn a_misspelled_variable_for_the_server_is_also_refused_on_a_host() {
    let container = Container::with_volume("data");
    for variable in [
        "ETCD_ROOT_PWD=hidden",
        "ETCD_ROOT_PWD_FILE=hidden",
        "ETCD_ROOTPASS=hidden",
        "ETCD_ROOT_PSSWRD=hidden",
        "ETCD_ADMIN_PASSWORD=hidden",
        "FOLKMOOT_ROOT_PASWORD=hidden",
        "ECTD_ROOT_PASSWORD=hidden",
        "etcd_root_password=hidden",
        "ETCD_ROOT-PASSWORD=hidden",
        "ALLOW_NONE_AUTH=no",
        "ALLOW_NON_AUTHENTICATION=no",
        "ETCD_ALLOW_NONE_AUTHENTICATION=no",
        "ETCD_AUTH_ENABLED=true",
        "ETCD_AUTO_TSL=true",
        "ETCD_CRET_FILE=hidden",
        "ETCD_CLIENT_CERT_AUHT=true",
    ] {
        let (name, _) = variable.split_once('=').expect("has a value");
        for start in [on_host(variable), container.start(variable)] {
            let reason = start.expect_err(variable);
            assert!(reason.starts_with(name) && !reason.contains("hidden"), "{reason}");
        }
    }
}

#[test]
fn a_root_password_satisfies_only_the_variables_that_ask_for_a_login() {
    let container = Container::with_volume("data");
    let start = |variables: &str| container.start(&format!("ETCD_ROOT_PASSWORD=a {variables}"));

    start("ETCD_ENABLE_AUTH=true ETCD_PASSWORD=a").expect("has a login");
    start("ETCD_ENABLE_TLS=true").expect_err("has no TLS");
    start("ETCD_AUTH_TOKN=jwt").expect_err("has simple tokens");
}

#[test]
fn a_configuration_file_cannot_drop_the_encryption_of_backups() {
    let container = Container::with_volume("data");
    container.write("etcd.yaml", "name: a");

    let reason =
        container.start("ETCD_BACKUP_KEY_FILE=key ETCD_CONFIG_FILE=~/etcd.yaml").expect_err("is refused");

    assert!(reason.starts_with("ETCD_BACKUP_KEY_FILE has no effect"), "{reason}");
}

#[test]
fn neither_a_configuration_file_nor_an_empty_path_drops_a_security_flag() {
    let container = Container::with_volume("data");
    container.write("etcd.yaml", "name: a");
    let flag = |name: &str, value: &str| {
        let setting = Setting::find(name).expect("is in the table");
        SettingValue { source: format!("--{name}"), setting, value: value.into() }
    };
    let file = flag("config-file", &container.0.path().join("etcd.yaml").to_string_lossy());

    for name in ["auth-file", "client-cert-auth", "peer-cert-file", "backup-key-file"] {
        let reason = resolve(vec![file.clone(), flag(name, "true")], []).expect_err(name);
        assert!(reason.starts_with(&format!("--{name} has no effect beside")), "{reason}");
    }
    resolve(vec![file.clone(), flag("auth-token", "simple"), flag("client-cert-auth", "false")], [])
        .expect("asks for none");

    container.write("data/member/meta", "");
    let data_dir = flag("data-dir", &container.0.path().join("data").to_string_lossy());
    assert!(
        resolve(vec![file.clone(), data_dir], [])
            .is_err_and(|reason| reason.starts_with("--data-dir has no"))
    );

    container.write("etcd.yaml", "auth-file:");
    for empty in [flag("auth-file", ""), file] {
        let reason = resolve(vec![empty], []).expect_err("is refused");
        assert!(reason.starts_with("--auth-file is empty"), "{reason}");
    }
    assert!(on_host("ETCD_AUTH_FILE=").is_err_and(|reason| reason.starts_with("ETCD_AUTH_FILE is empty")));
    on_host(&format!("ETCD_AUTH_FILE= {ALLOW_OPEN}=yes")).expect("is allowed");
}

#[test]
fn the_variables_of_kubernetes_services_are_accepted() {
    let container = Container::with_volume("data");
    for service in ["ETCD", "ETCD_HEADLESS", "ETCD_TLS", "ETCD_AUTH", "ETCD_PEER_CERT", "FOLKMOOT"] {
        let variables = "*_SERVICE_HOST=10.0.0.1 *_SERVICE_PORT=2379 *_SERVICE_PORT_HTTPS=2379 \
            *_PORT=tcp://10.0.0.1:2379 *_PORT_2379_TCP=tcp://10.0.0.1:2379 *_PORT_2379_TCP_PROTO=tcp \
            *_PORT_2379_TCP_PORT=2379 *_PORT_2379_TCP_ADDR=10.0.0.1";
        container.start(&variables.replace('*', service)).expect(service);
    }
}

#[test]
fn variables_that_ask_for_nothing_more_are_accepted() {
    let container = Container::with_volume("data");
    container.start("ETCD_AUTO_TLS=false ETCD_ENABLE_AUTH=no ETCD_DISASTER_RECOVERY=no").expect("are off");
    container.start("ETCD_TLS_SERVICE_HOST=10.0.0.1 FOLKMOOT_PASSWORD=a").expect("are for clients");
    on_host("ETCD_PASSWORD=a ETCD_CACERT=a ETCD_CERT=a ETCD_KEY=a").expect("may be for a client");
    for variable in [
        "ETCD_ALLOW_NONE_AUTHENTICATION=yes",
        "ETCD_DISABLE_TLS=true",
        "ETCD_ROOT_USER=root",
        "ETCD_ROOT_PATH=by-dev",
        "ETCD_CLUSTER_TOKEN=a",
        "ETCD_PORT=2379",
        "ETCD_CONF_FILE=a",
        "ETCD_ON_K8S=yes",
        "ETCD_DISABLE_PRESTOP=no",
        "ETCD_EXTRA_AUTH_FLAGS=a",
        "ETCDCTL_PASSWORD=a",
        "MYSQL_ROOT_PASSWORD=a",
    ] {
        container.start(variable).expect(variable);
    }

    let file = "listen-client-urls: https://0.0.0.0:1\nclient-transport-security:\n  auto-tls: true";
    container.write(BITNAMI_CONFIG_FILE, file);
    assert!(container.start("ETCD_AUTO_TLS=1").expect("agrees with the file").client_tls.auto_tls);
}

#[test]
fn a_bitnami_volume_needs_a_password_or_the_permission_to_have_none() {
    let reason = Container::with_volume("bitnami/etcd").start("").expect_err("is refused");
    assert!(reason.contains(ALLOW_OPEN), "{reason}");
}

#[test]
fn a_member_listens_where_its_old_image_did() {
    let container = Container::with_volume("data");
    for (variables, url) in [
        ("", "http://0.0.0.0:2379"),
        ("ETCD_SERVICE_HOST=10.0.0.1 ETCD_NAME=", "http://0.0.0.0:2379"),
        ("ETCD_NAME=a", "http://localhost:2379"),
        ("ETCD_ROOT_PASSWORD=a ETCD_LISTEN_CLIENT_URLS=", "http://0.0.0.0:2379"),
        ("ETCD_ROOT_PASSWORD=a ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:1", "http://0.0.0.0:1"),
    ] {
        assert_eq!(container.start(variables).expect(variables).listen_client_urls, [url], "{variables}");
    }
    assert_eq!(
        on_host("ETCD_ROOT_PASSWORD=a").expect("is valid").listen_client_urls,
        ["http://localhost:2379"]
    );
}

#[test]
fn a_command_with_its_own_flags_listens_on_localhost() {
    let container = Container::with_volume("data");
    let setting = Setting::find("name").expect("is in the table");
    let flag = SettingValue { source: "--name".into(), setting, value: "a".into() };

    let start = resolve(vec![flag], [(IMAGE_ROOT.into(), container.0.path().into())]).expect("is valid");

    assert_eq!(start.chosen.config.listen_client_urls, ["http://localhost:2379"]);
}

#[test]
fn the_data_goes_to_the_volume_unless_etcd_has_data_there() {
    for (volume, variables, dir) in [
        ("var/lib/folkmoot", "", "var/lib/folkmoot"),
        ("bitnami", "", "bitnami/etcd/data"),
        ("bitnami/etcd/data", "", "bitnami/etcd/data"),
        ("bitnami/etcd", "ETCD_DATA_DIR=~/elsewhere", "bitnami/etcd/data"),
        ("bitnami/etcd", "ETCD_DATA_DIR=~/bitnami/etcd", "bitnami/etcd"),
        ("a.etcd", "ETCD_NAME=a", "a.etcd"),
        ("data", "ETCD_DATA_DIR=data/a", "data/a"),
    ] {
        let container = Container::with_volume(volume);
        let variables = format!("ETCD_ROOT_PASSWORD=a {variables}");
        let path = container.0.path().join(dir);
        assert_eq!(container.start(&variables).expect(volume).data_dir, path);

        container.write(&format!("{dir}/member/snap/db"), "");
        let reason = container.start(&variables).expect_err(volume);
        assert!(reason.contains(&format!("folkmoot import {} ", path.display())), "{reason}");
    }
}

#[test]
fn an_added_volume_does_not_hide_the_data() {
    for file in ["member/meta", "imported.folkmoot/member/meta"] {
        let container = Container::with_volume("bitnami");
        container.write(&format!("{BITNAMI_DATA_DIR}/{file}"), "");
        container.write("proc/mounts", "a /bitnami ext4 rw 0 0\nb /var/lib/folkmoot tmpfs rw 0 0\n");

        let config = container.start("ETCD_ROOT_PASSWORD=a").expect(file);

        assert!(config.data_dir.starts_with(container.0.path().join(BITNAMI_DATA_DIR)), "{file}");
    }
}

#[test]
fn etcd_data_on_any_other_volume_is_not_ignored() {
    for dir in ["old data", "old data/a", "old data/a/b"] {
        let container = Container::with_volume(r"old\040data");
        container.write(&format!("{dir}/member/snap/db"), "");

        let reason = container.start("").expect_err(dir);

        let command = format!("folkmoot import '{}' ", container.0.path().join(dir).display());
        assert!(reason.contains(&command), "{reason}");
    }
}

#[test]
fn etcd_data_is_not_ignored_once_the_member_has_its_own() {
    let segment = format!("member/wal/{0:016}-{0:016}.wal", 0);
    for dir in ["data/own", "data/own/old", "data/old"] {
        for file in ["member/snap/db", segment.as_str()] {
            let container = Container::with_volume("data");
            container.write("data/own/member/meta", "");
            container.write("data/own/member/wal/0000000000000001.wal", "");
            container.start("ETCD_DATA_DIR=~/data/own").expect("has only its own files");
            container.write(&format!("{dir}/{file}"), "");

            let reason = container.start("ETCD_DATA_DIR=~/data/own").expect_err(file);

            let command = format!("folkmoot import {} ", container.0.path().join(dir).display());
            assert!(reason.contains(&command), "{reason}");
        }
    }
}

#[test]
fn an_import_is_used_everywhere_unless_it_may_hide_etcds_data() {
    let container = Container::with_volume("data");
    let dir = container.0.path().join("data");
    let imported = dir.join("imported.folkmoot");
    let starts = || {
        let variables = [&dir, &imported].map(|given| format!("ETCD_DATA_DIR={}", given.display()));
        variables.into_iter().flat_map(|variable| [on_host(&variable), container.start(&variable)])
    };

    container.write("data/imported.folkmoot/member/meta", "");
    for start in starts() {
        assert_eq!(start.expect("finds the import").data_dir, imported);
    }

    container.write("data/member/snap/db", "");
    for start in starts() {
        assert!(start.expect_err("has no receipt").contains("wasn't imported from etcd's data"));
    }
}

#[test]
fn an_import_on_another_volume_is_not_ignored() {
    let container = Container::with_volume("data");
    container.write("data/imported.folkmoot/member/meta", "");

    let reason = container.start("").expect_err("would start empty");

    let advice = format!("set the data directory to {},", container.0.path().join("data").display());
    assert!(reason.contains(&advice), "{reason}");
}

#[test]
fn a_tls_flag_without_a_tls_listener_is_refused_in_the_image_and_on_a_host() {
    use crate::settings::SETTINGS;

    let container = Container::with_volume("data");
    let restricts = |flag: &&str| {
        ["cert-auth", "auto-tls", "crl", "allowed-", "trusted-ca"].iter().any(|part| flag.contains(part))
    };
    let is_for_listener = |flag: &&str| !flag.starts_with("discovery") && restricts(flag);
    for flag in SETTINGS.iter().map(|setting| setting.flag).filter(is_for_listener) {
        let source = format!("--{flag}");
        let setting = Setting::find(flag).expect("is in the table");
        let flags = || vec![SettingValue { source: source.clone(), setting, value: "true".into() }];

        let in_image = resolve(flags(), [(IMAGE_ROOT.into(), container.0.path().into())]);
        let on_host = resolve(flags(), []);

        let reason = in_image.expect_err(flag);
        assert!(reason.starts_with(&format!("{source} has no effect without TLS")), "{reason}");
        assert_eq!(on_host.expect_err(flag), reason);
    }
}

#[test]
fn a_plain_listener_does_not_bypass_the_check_of_certificates() {
    for (auth, listen) in
        [("client-cert-auth", "listen-client-urls"), ("peer-client-cert-auth", "listen-peer-urls")]
    {
        for (plain, is_refused) in [
            ("http://0.0.0.0:2", true),
            ("http://10.0.0.1:2", true),
            ("http://10.0.0.1:1", false),
            ("http://127.0.0.1:2", false),
            ("http://localhost:2", false),
        ] {
            let flag = |name: &str, value: &str| SettingValue {
                source: format!("--{name}"),
                setting: Setting::find(name).expect("is in the table"),
                value: value.into(),
            };
            let flags = vec![flag(auth, "true"), flag(listen, &format!("https://10.0.0.1:1,{plain}"))];

            let reason = resolve(flags, []).err().unwrap_or_default();
            assert_eq!(reason.contains("does not guard"), is_refused, "{auth} {plain}: {reason}");
        }
    }
}

#[test]
fn the_image_keeps_the_addresses_of_a_cluster_file() {
    let container = Container::with_volume("data");
    container.write("cluster.yaml", include_str!("../../settings/cluster_file/format-1.yaml"));

    for login in ["", "ETCD_ROOT_PASSWORD=secret"] {
        let variables = format!("FOLKMOOT_CLUSTER_FILE=~/cluster.yaml FOLKMOOT_NAME=m1 {login}");
        assert_eq!(container.start(&variables).unwrap().listen_client_urls, ["https://10.0.0.1:2379"]);
    }
    let without_file = container.start("FOLKMOOT_CLUSTER_FILE=-~/missing.yaml").unwrap();
    assert_eq!(without_file.listen_client_urls, ["http://0.0.0.0:2379"]);
}
