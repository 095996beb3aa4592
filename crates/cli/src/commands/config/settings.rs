//! `config settings`.

use clap::Args;
use folkmoot_client::recipes::config::{RunningValue, Setting, Settings};
use serde_json::json;

use super::{SecretArgs, note_missing};
use crate::context::Context;
use crate::failure::Result;
use crate::output::{list, note};

/// List the settings of a namespace, with their types, defaults, and published and running values
///
/// The types and defaults come from the models of the running readers, or else from the schema. A
/// published value without a type is one that none of them declares.
#[derive(Args)]
#[command(after_help = "Examples:\n  folkmoot config settings gateway")]
pub(super) struct SettingsArgs {
    /// Configuration namespace
    namespace: String,
    #[command(flatten)]
    secrets: SecretArgs,
}

impl SettingsArgs {
    pub async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?;
        let Settings { settings, has_model, is_partial } =
            store.config(&self.namespace).settings(self.secrets.show_secrets).await?;

        if settings.is_empty() {
            note_missing(&store, "settings").await;
        } else if !has_model {
            note("no running reader reports a model, so there may be more settings");
        }
        if is_partial {
            note("some settings or readers are left out, see `config get` and `config readers`");
        }
        let titles = ["NAME", "TYPE", "DEFAULT", "PUBLISHED", "RUNNING", "DESCRIPTION"];
        context.printer.print_list(titles, settings.iter().map(row), || json!(settings))
    }
}

/// An empty text must not look like a missing value.
fn shown(text: &str) -> String {
    if text.is_empty() { "\"\"".to_owned() } else { list::short(text) }
}

fn row(setting: &Setting) -> [String; 6] {
    let default = setting.default.as_deref().map(shown);
    let published = setting.published.as_deref().map(shown);
    let published = match (setting.is_rejected, setting.is_inherited) {
        (true, _) => format!("{} (rejected)", published.as_deref().unwrap_or("deleted")),
        (false, true) => format!("{} (inherited)", published.unwrap_or_default()),
        (false, false) => published.unwrap_or_default(),
    };

    let running = setting.running.iter().map(|RunningValue { value, readers, .. }| {
        let value = value.as_deref().map(shown).or_else(|| default.clone()).unwrap_or_else(|| "-".to_owned());
        if setting.running.len() > 1 { format!("{value} on {readers}") } else { value }
    });
    [
        setting.name.clone(),
        list::short(&setting.type_name),
        default
            .clone()
            .unwrap_or_else(|| if setting.is_required { "(required)".into() } else { String::new() }),
        published,
        Vec::from_iter(running).join(", "),
        setting.description.lines().next().unwrap_or_default().to_owned(),
    ]
}
