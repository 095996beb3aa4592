//! `config settings`.

use clap::Args;
use folkmoot_client::unstable::config::{RunningValue, Setting, Settings};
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
        let config = store.config(&self.namespace);
        let Settings { settings, has_model, is_partial } = config.settings(self.secrets.show_secrets).await?;
        if let Some(rollout) = config.staged().await? {
            note(&format!(
                "a rollout gives some readers other values than the published ones; readers={:?}",
                rollout.readers
            ));
        }

        if settings.is_empty() {
            note_missing(&store, "settings").await;
        } else if !has_model {
            note("only published settings are listed, because no running reader declares others");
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

pub(crate) fn row(setting: &Setting) -> [String; 6] {
    let default = setting.default.as_deref().map(shown);
    let published = setting.published.as_deref().map(shown);
    let marks = [(setting.is_inherited, "inherited"), (setting.is_rejected, "rejected")];
    let marks =
        Vec::from_iter(marks.into_iter().filter_map(|(applies, mark)| applies.then_some(mark))).join(", ");
    let published = match marks.as_str() {
        "" => published.unwrap_or_default(),
        marks => format!("{} ({marks})", published.as_deref().unwrap_or("deleted")),
    };
    let name = match setting.profiles.as_deref() {
        None => setting.name.clone(),
        Some([]) => format!("{} (no profile)", setting.name),
        Some(profiles) => format!("{} ({})", setting.name, profiles.join(",")),
    };

    let running = setting.running.iter().map(|RunningValue { value, readers, .. }| {
        let value = value.as_deref().map_or_else(|| "default".to_owned(), shown);
        if setting.running.len() > 1 { format!("{value} on {readers}") } else { value }
    });
    [
        name,
        list::short(&setting.type_name),
        default.unwrap_or_else(|| if setting.is_required { "(required)".into() } else { String::new() }),
        published,
        Vec::from_iter(running).join(", "),
        setting.description.lines().next().unwrap_or_default().to_owned(),
    ]
}
