//! Generates `docs/reference/server-settings.md` from the settings table.

use std::fmt::Write as _;

use super::{FORMER, SETTINGS, Setting, VARIABLE_PREFIXES};

const HEAD: &str = "\
<!-- Written from tools/cli/src/settings/table.rs by `WRITE=1 cargo test -p folkmoot page_of_the_settings`. -->

# Server settings

`folkmoot serve` takes the settings of etcd 3.7 under their names, and a few of its own. Called as `etcd`, or with a flag
in place of a command, the binary serves, too. Called as `etcdctl` or `etcdutl`, it takes the commands of these
programs.

A setting is obeyed, or the start fails with its name. The exceptions are marked \"no effect\" below: ignoring them
changes neither data, identity, addresses nor security, and the log has a warning about each.

Settings marked as [experimental](stability.md) may change in any release.

## Where settings come from

| source | form | rules |
|---|---|---|
| flags | `--data-dir DIR`, `--data-dir=DIR`, `-data-dir DIR` | A switch such as `--auto-tls` takes a value only after `=`. If a flag is repeated, the last value counts |
| variables | `ETCD_DATA_DIR` or `FOLKMOOT_DATA_DIR` | An empty variable counts as unset. A setting with both a flag and a variable is an error, as in etcd. An unknown variable is logged |
| a file | `--config-file FILE`, YAML or JSON | All flags and other variables are ignored then, as in etcd. A key below has dots where the file has nested keys. An unknown key with a value is an error |

`ETCD_ROOT_PASSWORD` enables authentication, even beside a file. Any other flag or variable that asks for protection
[takes effect, or the start fails](../guides/from-etcd-image.md#passwords-and-tls).

In the file, a duration is a number of nanoseconds, as in etcd, or a text such as `10s`. Lists may be texts with commas.
Flags that begin with `experimental-` in etcd 3.5 are accepted with and without it.

Exit codes: 2 for an invalid flag, 1 for all other failures. Logs are JSON from the first line on, unless `--log-format`
says otherwise.
";

/// Returns the whole page.
fn page() -> String {
    let mut page = HEAD.to_owned();
    let mut group = "";
    for setting in SETTINGS {
        if setting.group != group {
            group = setting.group;
            let _ = write!(page, "\n## {group}\n\n");
            if group == FORMER {
                page.push_str("Settings of versions before 3.7 that are still found in start lines.\n\n");
            }
            page.push_str(
                "| flag | variable | key in the file | default | meaning | differs from etcd |\n|---|---|---|---|---|---|\n",
            );
        }
        page.push_str(&row(setting));
    }
    page
}

fn row(setting: &Setting) -> String {
    let code = |text: &str| if text.is_empty() { String::new() } else { format!("`{text}`") };
    let default = match setting.default {
        // This default is a description, not a literal value, so it is not formatted as code.
        text if text.contains(' ') && !text.starts_with('{') => text.to_owned(),
        text => code(text),
    };
    let key = if setting.flag == "config-file" { "" } else { setting.path() };
    let cells = [
        format!("`--{} {}`", setting.flag, setting.value),
        code(&format!("{}{}", VARIABLE_PREFIXES[0], setting.flag.to_ascii_uppercase().replace('-', "_"))),
        code(key),
        default,
        setting.help.to_owned(),
        setting.differs.to_owned(),
    ];
    format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
}

#[test]
fn the_page_of_the_settings_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/server-settings.md");
    if std::env::var_os("WRITE").is_some() {
        std::fs::write(path, page()).expect("is writable");
    }
    let written = std::fs::read_to_string(path).expect("is there");
    assert!(written == page(), "run `WRITE=1 cargo test -p folkmoot page_of_the_settings`");
}

#[test]
fn the_variables_on_the_page_exist() {
    for prefix in VARIABLE_PREFIXES {
        assert!(page().contains(&format!("`{prefix}DATA_DIR`")), "{prefix}");
    }
}
