//! Flags, environment variables and the configuration file of a server.

use std::io::Write as _;

use folkmoot_server::config::ServiceUrl;
use serde_json::Value;

use crate::cli::settings::line::{Request, parse};
use crate::cli::settings::{ResolvedConfig, Setting, SettingValue, choose};

/// Checks that values produce the same configuration whether they are passed as flags, as environment variables or in a
/// file. An error must name the offending flag. The input has one command-line argument per line.
pub fn flags(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let Ok(Request::Serve(mut flags)) = parse(text.split('\n').map(Into::into)) else { return };
    // Drop these, so that fuzzed input cannot make the parser read arbitrary files.
    flags.retain(|given| !["config-file", "cluster-file"].contains(&given.setting.flag));
    let expected = match choose(flags.clone(), Vec::new()) {
        Ok(chosen) => checked(chosen),
        Err(error) => return assert!(flags.iter().any(|given| error.contains(&given.source)), "{error}"),
    };
    // Only a flag can have an empty value, so there is no equivalent variable or file to compare with.
    if flags.iter().any(|given| given.value.is_empty()) {
        return;
    }
    let values = flags.iter().map(|given| (given.setting.flag, given.value.clone()));
    let variable = |flag: &str| format!("ETCD_{}", flag.to_uppercase().replace('-', "_"));
    let variables = values.clone().map(|(flag, value)| (variable(flag), value)).collect();
    assert_eq!(checked(choose(Vec::new(), variables).unwrap()), expected);
    // Skip non-ASCII input, because YAML treats some non-ASCII characters as line breaks. The file may also be
    // rejected, because some settings are named differently there.
    if text.is_ascii()
        && let Some(found) = from_file(values.collect::<Value>().to_string().as_bytes())
    {
        assert_eq!(found, expected);
    }
}

/// Checks that any file yields either a configuration or an error naming the file, and that prepending a comment
/// changes nothing.
pub fn config_file(data: &[u8]) {
    if let Some(expected) = from_file(data)
        && !data.starts_with("\u{feff}".as_bytes())
    {
        assert_eq!(from_file(&[b"# name: other\n", data].concat()), Some(expected));
    }
}

fn from_file(text: &[u8]) -> Option<String> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text).unwrap();
    let path = file.path().to_str().unwrap();
    let setting = Setting::find("config-file").unwrap();
    let flag = SettingValue { source: "--config-file".into(), setting, value: path.into() };
    choose(vec![flag], Vec::new())
        .inspect_err(|error| assert!(error.contains(path), "{error}"))
        .ok()
        .map(checked)
}

/// Validates a configuration, and returns it in a form that can be compared. If it is valid, also checks that its
/// advertised URLs can be parsed.
fn checked(ResolvedConfig { config, .. }: ResolvedConfig) -> String {
    if let Ok(settings) = config.validate() {
        for url in settings.advertise_peer.iter().chain(&settings.advertise_client) {
            assert_eq!(ServiceUrl::parse(url).expect(url).to_string(), *url);
        }
        if let Ok(cluster) = settings.initial_cluster() {
            assert!(cluster.member(&config.name).is_some());
        }
    }
    format!("{config:?}")
}
