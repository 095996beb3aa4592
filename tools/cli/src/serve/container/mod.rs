//! Starts a member from a container definition that was written for etcd's image or for Bitnami's (decision 92).
//!
//! Variables that ask for protection, and etcd's data in the data directory, count everywhere. Defaults, volumes and the
//! user only concern Folkmoot's image.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use self::volumes::Volumes;
use crate::conventions::conventions;
use crate::settings::{ResolvedConfig, Setting, SettingValue, VARIABLE_PREFIXES, choose, names_cluster_file};

mod names;
mod protection;
#[cfg(test)]
mod tests;
mod volumes;

/// The image sets this variable to `/`. Tests set it to a directory that stands in for the image.
const IMAGE_ROOT: &str = "FOLKMOOT_IMAGE_ROOT";

// These paths are relative to the image's root.
const OWN_DATA_DIR: &str = "var/lib/folkmoot";
const BITNAMI_DATA_DIR: &str = "bitnami/etcd/data";
const BITNAMI_CONFIG_FILE: &str = "opt/bitnami/etcd/conf/etcd.yaml";

/// Defaults that make a member reachable from outside its container.
const CLIENT_URLS: [(&str, &str); 2] =
    [("listen-client-urls", "http://0.0.0.0:2379"), ("advertise-client-urls", "http://127.0.0.1:2379")];

/// Bitnami's scripts also read these from the file in `ETCD_<setting>_FILE`.
const BITNAMI_FILE_SETTINGS: &str = "NAME LOG_LEVEL LISTEN_CLIENT_URLS ADVERTISE_CLIENT_URLS LISTEN_PEER_URLS \
    INITIAL_ADVERTISE_PEER_URLS INITIAL_CLUSTER INITIAL_CLUSTER_STATE INITIAL_CLUSTER_TOKEN AUTO_TLS PEER_AUTO_TLS \
    CERT_FILE KEY_FILE TRUSTED_CA_FILE CLIENT_CERT_AUTH START_FROM_SNAPSHOT DISASTER_RECOVERY";

type Variables = BTreeMap<String, String>;

/// The image that a container definition was written for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Image {
    Folkmoot,
    Etcd,
    Bitnami,
}

/// How to start the member.
#[derive(Debug)]
pub struct Start {
    pub chosen: ResolvedConfig,
    /// The user to switch to, if this process runs as root.
    pub user: Option<u32>,
}

/// Builds the configuration like [`choose`], and adds what the images do around etcd. Changes nothing on disk.
///
/// # Errors
/// A setting is invalid, a variable can't be honoured, or a volume has etcd's data that must be imported first.
pub fn resolve(
    mut flags: Vec<SettingValue>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Start, String> {
    let mut variables = read_variables(environment)?;
    refuse_bitnami_features(&variables)?;
    let root = variables.remove(IMAGE_ROOT).map(PathBuf::from);
    let is_in_image = root.is_some();
    let Some(root) = root else {
        let mut chosen = choose_protected(flags, variables, is_in_image)?;
        let has_default_dir = chosen.value("data-dir").is_none_or(str::is_empty);
        chosen.config.data_dir = volumes::member_dir(&chosen.config, None)?;
        volumes::refuse_nearby_data(&chosen.config, has_default_dir)?;
        return Ok(Start { chosen, user: None });
    };

    let volumes = Volumes::read(&root)?;
    let has_bitnami_volume = volumes.contain(&root.join(BITNAMI_DATA_DIR));
    // Bitnami's image demands a password unless the command bypasses its scripts.
    if has_bitnami_volume && !conventions().has_etcd_server_defaults {
        variables.entry(protection::ALLOW_OPEN.into()).or_insert_with(|| "no".into());
    }
    let image = Image::of(&variables, has_bitnami_volume);
    add_defaults(image, &root, &variables, &mut flags);

    let mut chosen = choose_protected(flags, variables, is_in_image)?;
    chosen.config.compact_near_quota.get_or_insert(true);
    place_data_dir(image, &root, &volumes, &mut chosen);
    chosen.config.data_dir = volumes::member_dir(&chosen.config, Some(&volumes))?;

    // etcd's image runs as root, so its certificates and volumes may be closed to anyone else.
    let member = chosen.config.data_dir.join("member");
    let user = if image == Image::Etcd && !member.exists() { None } else { owner(&member) };
    Ok(Start { chosen, user })
}

impl Image {
    fn of(variables: &Variables, has_bitnami_volume: bool) -> Self {
        let has = |prefix: &str| variables.keys().any(|name| name.starts_with(prefix));
        let has_etcd_setting = settings_in(variables).any(|(name, _)| name.starts_with("ETCD_"));
        if has_bitnami_volume || has(protection::ALLOW_OPEN) || has("ETCD_ROOT_PASSWORD") {
            Self::Bitnami
        } else if conventions().has_etcd_server_defaults || has_etcd_setting {
            Self::Etcd
        } else {
            Self::Folkmoot
        }
    }
}

/// Returns the variables that may concern a server.
fn read_variables(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Result<Variables, String> {
    let mut variables = Variables::new();
    for (name, value) in environment {
        let name = name.to_string_lossy().into_owned();
        if has_prefix(&name) || name.starts_with("ALLOW_NONE_") || names::resembles_login(&name) {
            let value =
                value.into_string().map_err(|_| format!("{name} is not valid UTF-8: change its value"))?;
            variables.insert(name, value);
        }
    }
    Ok(variables)
}

fn has_prefix(name: &str) -> bool {
    VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns the names of the variables that set something, each with its setting.
fn settings_in(variables: &Variables) -> impl Iterator<Item = (&String, &'static Setting)> {
    let set = variables.iter().filter(|(_, value)| !value.is_empty());
    set.filter_map(|(name, _)| Some((name, Setting::find_variable(name)?)))
}

/// Returns whether Bitnami's scripts read this value as true.
fn is_yes(value: &str) -> bool {
    ["yes", "true", "1"].iter().any(|yes| value.eq_ignore_ascii_case(yes))
}

/// Refuses the features of Bitnami's scripts that Folkmoot lacks. Ignoring one would lose settings or data.
fn refuse_bitnami_features(variables: &Variables) -> Result<(), String> {
    let has_file_form = |name: &str| {
        let is_listed = |setting: &str| BITNAMI_FILE_SETTINGS.split(' ').any(|listed| listed == setting);
        name == protection::ALLOW_OPEN || name.strip_prefix("ETCD_").is_some_and(is_listed)
    };

    for (name, value) in variables.iter().filter(|(_, value)| !value.is_empty()) {
        let advice = if name == "ETCD_START_FROM_SNAPSHOT" && is_yes(value) {
            "run `folkmoot snapshot restore` once instead".to_owned()
        } else if name == "ETCD_DISASTER_RECOVERY" && is_yes(value) {
            "use ETCD_BACKUP_TO and ETCD_RESTORE_IF_EMPTY instead".to_owned()
        } else if name.starts_with("ETCD_CFG_") {
            "use etcd's own variable from docs/reference/server-settings.md instead".to_owned()
        } else if let Some(plain) = name.strip_suffix("_FILE").filter(|plain| has_file_form(plain)) {
            format!("put the value into {plain} instead")
        } else {
            continue;
        };
        return Err(format!("{name} is not supported: {advice}"));
    }
    Ok(())
}

/// Builds a configuration that has all the protection that `variables` ask for, or fails.
fn choose_protected(
    flags: Vec<SettingValue>,
    mut variables: Variables,
    is_in_image: bool,
) -> Result<ResolvedConfig, String> {
    let login = protection::Login::take(&mut variables)?;
    let mut chosen = choose(flags.clone(), variables.clone().into_iter().collect())?;
    protection::check_flags(&flags, &chosen)?;
    login.apply(&mut chosen)?;
    protection::check_settings(&variables, &chosen)?;
    protection::check_listeners(&chosen)?;
    protection::refuse_unknown(&variables, &chosen, is_in_image)?;
    Ok(chosen)
}

/// Adds the image's defaults for the settings that have neither a flag nor a variable.
fn add_defaults(image: Image, root: &Path, variables: &Variables, flags: &mut Vec<SettingValue>) {
    // Anything else stays on localhost, which may be its only protection on the host's network.
    let is_public = image == Image::Bitnami || (image == Image::Folkmoot && flags.is_empty());
    // A cluster file has addresses of its own, with TLS.
    let from_flags = flags.iter().map(|flag| (flag.setting, &flag.value));
    let from_variables = settings_in(variables).map(|(name, setting)| (setting, &variables[name]));
    let has_cluster_file =
        from_flags.chain(from_variables).any(|(setting, value)| names_cluster_file(setting, value));

    let mut given: Vec<&str> = flags.iter().map(|flag| flag.setting.flag).collect();
    given.extend(settings_in(variables).map(|(_, setting)| setting.flag));

    let mut add = |flag: &str, value: &str| {
        if !given.contains(&flag) {
            let setting = Setting::find(flag).expect("is in the table");
            flags.push(SettingValue { source: format!("--{flag}"), setting, value: value.to_owned() });
        }
    };
    if is_public && !has_cluster_file {
        for (flag, url) in CLIENT_URLS {
            add(flag, url);
        }
    }
    let file = root.join(BITNAMI_CONFIG_FILE);
    if file.exists() {
        add("config-file", &file.to_string_lossy());
    }
}

/// Of the places where one of the images would keep the data, selects the first that is on a volume.
///
/// The volumes decide, and not `image`, so that adding a variable never moves a member away from its data.
fn place_data_dir(image: Image, root: &Path, volumes: &Volumes, chosen: &mut ResolvedConfig) {
    let is_given = chosen.value("data-dir").is_some_and(|value| !value.is_empty());
    let given = &chosen.config.data_dir;
    let own = root.join(OWN_DATA_DIR);
    let bitnami = root.join(BITNAMI_DATA_DIR);

    // A relative path starts at the working directory, which is the root in etcd's image. Bitnami's scripts override
    // ETCD_DATA_DIR.
    let (places, fallback) = if is_given {
        ([own.join(given), root.join(given), bitnami], own.join(given))
    } else {
        let fallback = if image == Image::Bitnami { bitnami.clone() } else { own.clone() };
        ([own, root.join(format!("{}.etcd", chosen.config.name)), bitnami], fallback)
    };

    let mounted = || places.iter().filter(|place| volumes.contain(place));
    // Adding a volume must not move a member to an empty directory either.
    let in_use = mounted().find(|place| !is_given && volumes::has_member(place));
    let on_volume = in_use.or_else(|| mounted().next()).cloned();
    let warning = match &on_volume {
        None => {
            Some("the data directory is not on a volume, so removing the container deletes the data".into())
        }
        Some(place) if is_given && !place.ends_with(given) => {
            Some(format!("the data directory is not on a volume: using {}", place.display()))
        }
        Some(_) => None,
    };
    chosen.warnings.extend(warning.map(|text| ("--data-dir".to_owned(), text)));
    chosen.config.data_dir = on_volume.unwrap_or(fallback);
}

/// Returns the owner of `path`, or of its nearest ancestor that exists.
fn owner(path: &Path) -> Option<u32> {
    path.ancestors().find_map(|path| path.metadata().ok()).map(|metadata| metadata.uid())
}
