//! `config exec`.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use folkmoot_client::recipes::config::{ConfigBuilder, ConfigEvent, ConfigWatch};
use rustix::process::Signal;
use serde_json::{Map, Value};

use super::{Context, LayerArgs, ReaderArgs, note_event, note_missing};
use crate::args::duration_or_zero;
use crate::child::{ChildArgs, Running, outcome};
use crate::failure::{Failure, Result};
use crate::output::note;
use crate::signals::StopRequests;

/// Linux starts no program with a longer variable.
const VARIABLE_BYTES_MAX: usize = (128 << 10) - 2;
/// Half of the limit of macOS. The rest is left to the inherited environment.
const ENVIRONMENT_BYTES_MAX: usize = 512 << 10;

/// Run a command with the configuration as environment variables, and restart it after each change
///
/// limits/rps becomes LIMITS_RPS, and a list becomes JSON. A configuration is rejected if two values would
/// have one name, or if one would replace PATH or a variable of the dynamic linker. Exits with the
/// command's exit code.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot config exec shop -- ./server
  folkmoot config exec shop --prefix SHOP_ --label zone=eu -- ./server
  folkmoot config exec /myapp/ --once -- env       from plain keys")]
pub(super) struct ExecArgs {
    /// Namespace
    namespace: String,
    /// Command with its arguments, after --
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Text before the name of each variable
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Send this signal instead of restarting; the variables of a running command keep their values
    #[arg(long, ignore_case = true)]
    signal: Option<ReloadSignal>,
    /// If the restarted command fails within this time, reject the change and return to the old values
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration_or_zero)]
    min_uptime: Duration,
    /// Ignore later changes
    #[arg(long, conflicts_with = "signal")]
    once: bool,
    /// Keep the last valid configuration here, to start while the store is unreachable
    #[arg(long, value_name = "DIR")]
    cache_dir: Option<PathBuf>,
    #[command(flatten)]
    layers: LayerArgs,
    #[command(flatten)]
    reader: ReaderArgs,
    #[command(flatten)]
    child: ChildArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum ReloadSignal {
    #[value(alias = "sighup")]
    Hup,
    #[value(alias = "sigusr1")]
    Usr1,
    #[value(alias = "sigusr2")]
    Usr2,
}

impl ExecArgs {
    pub async fn run(self, context: &Context) -> Result<()> {
        let (store, prefix) = (context.connect.lazy()?, self.prefix.clone());
        let mut builder =
            self.reader.builder(&store, &self.namespace).initial_timeout(context.connect.command_timeout);
        builder = self.layers.extends.iter().fold(builder, ConfigBuilder::extends);
        builder = self.cache_dir.iter().fold(builder, ConfigBuilder::cache_dir);
        let mut config = builder.validate(move |_, tree| variables(&prefix, tree).map(drop)).open().await?;
        if config.current().as_object().is_some_and(Map::is_empty) {
            note_missing(&store, "values").await;
        }
        let result = self.supervise(&mut config).await;
        config.withdraw().await;
        result
    }

    fn start(&self, tree: &Value) -> Result<Running> {
        let variables = variables(&self.prefix, tree).map_err(Failure::new)?;
        Running::start(&self.command, variables.iter().map(|(name, value)| (&**name, OsStr::new(value))))
    }

    async fn supervise(&self, config: &mut ConfigWatch<Value>) -> Result<()> {
        let mut stop_requests = StopRequests::listen_to_all()?;
        let ConfigEvent::Changed(mut current) = config.next().await? else {
            unreachable!("the first event is a change")
        };
        let mut running = self.start(&current.new)?;
        if self.once {
            config.withdraw().await;
        }
        config.confirm(current.revision, Ok(()));
        loop {
            let event = tokio::select! {
                status = running.wait() => return outcome(status?),
                () = stop_requests.next() => return outcome(running.stop(self.child.kill_after).await?),
                event = config.next(), if !self.once => event?,
            };
            note_event(&event);
            let ConfigEvent::Changed(change) = event else { continue };
            match self.signal {
                _ if variables(&self.prefix, &change.new) == variables(&self.prefix, &current.new) => {}
                Some(ReloadSignal::Hup) => running.signal(Signal::HUP)?,
                Some(ReloadSignal::Usr1) => running.signal(Signal::USR1)?,
                Some(ReloadSignal::Usr2) => running.signal(Signal::USR2)?,
                None => {
                    note(&format!("restarting the command; changed={:?}", change.changed_paths));
                    running.stop(self.child.kill_after).await?;
                    running = self.start(&change.new)?;
                    let ended =
                        tokio::time::timeout(self.min_uptime, running.wait()).await.ok().transpose()?;
                    if let Some(status) = ended.filter(|status| !status.success()) {
                        note(&format!(
                            "command failed with {status}, restarting it with the previous values"
                        ));
                        running.stop(self.child.kill_after).await?;
                        running = self.start(&current.new)?;
                        config.confirm(change.revision, Err(format!("command failed with {status}")));
                        continue;
                    }
                }
            }
            config.confirm(change.revision, Ok(()));
            current = change;
        }
    }
}

fn variables(prefix: &str, tree: &Value) -> std::result::Result<BTreeMap<String, String>, String> {
    let (mut variables, mut pending, mut bytes) = (BTreeMap::new(), vec![(String::new(), tree)], 0);
    while let Some((path, value)) = pending.pop() {
        let text = match value {
            Value::Null => continue,
            Value::Object(map) => {
                pending.extend(map.iter().map(|(name, value)| (format!("{path}/{name}"), value)));
                continue;
            }
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let letters = path
            .chars()
            .skip(1)
            .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' });
        let name: String = prefix.chars().chain(letters).collect();
        bytes += name.len() + text.len() + 10;
        let fault =
            if name.is_empty() || name == "PATH" || name.starts_with("LD_") || name.starts_with("DYLD_") {
                "variable is reserved, rename the item or pass --prefix"
            } else if text.contains('\0')
                || name.len() + text.len() > VARIABLE_BYTES_MAX
                || bytes > ENVIRONMENT_BYTES_MAX
            {
                "value has a zero byte, or is too large for the environment"
            } else if variables.insert(name.clone(), text).is_some() {
                "two values have the same variable, rename one"
            } else {
                continue;
            };
        return Err(format!("{fault} variable={name}"));
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_value_has_a_variable_of_its_own_that_a_program_can_start_with() {
        let made =
            variables("X_", &json!({ "a": { "b-c": 1, "d": null }, "path": ["x"], "e": "01" })).unwrap();
        assert_eq!(json!(made), json!({ "X_A_B_C": "1", "X_E": "01", "X_PATH": r#"["x"]"# }));
        for tree in [
            json!({ "a": { "b": 1 }, "a_b": 2 }),
            json!({ "ld": { "preload": "x" } }),
            json!({ "a": "\0" }),
            json!({ "a": "x".repeat(128 << 10) }),
        ] {
            variables("", &tree).expect_err("is refused");
        }
    }
}
