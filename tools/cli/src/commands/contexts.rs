//! `context`: the named contexts.

use clap::{Args, Subcommand};
use serde_json::json;

use folkmoot_text::shell_word;

use crate::failure::{Failure, Result};
use crate::globals::Globals;
use crate::named_contexts::{ContextsFile, NamedContext, NamedContexts};
use crate::output::{Printer, note, plain};
use crate::variables::VARIABLE_PREFIXES;

/// Save clusters under names, and switch between them
///
/// A context has the endpoints, the TLS options and the user of a cluster, and may have an environment. Commands use
/// the current one, unless they have --context or other endpoints. The file is ~/.config/folkmoot/contexts.json, or
/// FOLKMOOT_CONTEXTS_FILE.
#[derive(Args)]
pub struct ContextArgs {
    #[command(subcommand)]
    command: ContextCommand,
}

#[derive(Subcommand)]
enum ContextCommand {
    /// List the contexts
    #[command(after_help = "Examples:\n  folkmoot context list")]
    List,
    /// Print the name of the context that commands use (experimental)
    #[command(after_help = "Examples:\n  folkmoot context current")]
    Current,
    /// Make a context the current one
    #[command(after_help = "Examples:\n  folkmoot context use prod\n  folkmoot context use --none")]
    Use {
        /// Name of the context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Have no current context, so that commands need --context or --endpoints (experimental)
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Create or replace a context, from the connection flags of this command
    #[command(after_help = "\
Examples:
  folkmoot context set local --endpoints 127.0.0.1:2379
  folkmoot context set prod --endpoints https://store.example.com:2379 \\
    --cacert ca.crt --user kim --password-file kim.txt
  folkmoot context set staging --endpoints test:2379 --environment staging")]
    Set {
        /// Name of the context
        name: String,
    },
    /// Delete a context
    #[command(after_help = "Examples:\n  folkmoot context delete staging")]
    Delete {
        /// Name of the context
        name: String,
    },
}

impl ContextArgs {
    pub fn run(self, globals: &Globals) -> Result<()> {
        let file = ContextsFile::locate()?;
        let printer = globals.printer()?;
        let print = |text: String, name: Option<&str>| {
            printer.print(|| plain::lines([text]), || json!({ "context": name }))
        };

        match self.command {
            ContextCommand::List => list(&file.read()?, printer),
            ContextCommand::Current => match globals.selection()? {
                Some(selection) => print(selection.name.clone(), Some(&selection.name)),
                None => Err(Failure::new("no context applies: none is current, or other endpoints are set")),
            },
            ContextCommand::Use { name: None, .. } => {
                file.update(|contexts| Ok(contexts.current.take()))?;
                print("No context is current".into(), None)
            }
            ContextCommand::Use { name: Some(name), .. } => {
                file.update(|contexts| {
                    contexts.get(&name)?;
                    Ok(contexts.current.replace(name.clone()))
                })?;
                note_overrides(&name, file.read()?.get(&name)?);
                print(format!("Context {name} is current"), Some(&name))
            }
            ContextCommand::Set { name } => {
                check_name(&name)?;
                let context = globals.context_of_flags()?;
                file.update(|contexts| set(contexts, &name, context))?;
                print(format!("Context {name} saved"), Some(&name))
            }
            ContextCommand::Delete { name } => {
                file.update(|contexts| {
                    check_logged_out(&name, contexts.get(&name)?)?;
                    contexts.current.take_if(|current| *current == name);
                    Ok(contexts.contexts.remove(&name))
                })?;
                print(format!("Context {name} deleted"), Some(&name))
            }
        }
    }
}

pub(super) fn check_name(name: &str) -> Result<()> {
    if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(Failure::usage(format!("the name of a context must be one word; name={name:?}")));
    }
    Ok(())
}

/// Warns of variables with which later commands would not use the context that has just become current.
pub(super) fn note_overrides(name: &str, context: &NamedContext) {
    for option in crate::globals::overriding_variables(name, context) {
        let suffix = option.to_uppercase().replace('-', "_");
        let mut spellings = VARIABLE_PREFIXES.map(|prefix| format!("{prefix}{suffix}")).into_iter();
        let is_set = |variable: &String| std::env::var_os(variable).is_some_and(|text| !text.is_empty());
        let variable = spellings.find(is_set).unwrap_or(suffix);
        note(&format!(
            "The variable for --{option} takes precedence: unset {variable}, or pass --context {name}."
        ));
    }
}

/// Replaces a context. Its login stays if it would reach no new endpoint.
fn set(contexts: &mut NamedContexts, name: &str, mut new: NamedContext) -> Result<()> {
    if let Some(old) = contexts.contexts.get(name) {
        if old.covers(&new.endpoints) && new.user.is_none() {
            new.login.clone_from(&old.login);
        } else {
            check_logged_out(name, old)?;
        }
    }
    contexts.contexts.insert(name.into(), new);
    Ok(())
}

/// Refuses to drop a login, because its tokens would stay valid.
fn check_logged_out(name: &str, context: &NamedContext) -> Result<()> {
    match context.login {
        Some(_) => Err(Failure::new(format!(
            "the context has a login, first run `folkmoot logout --context {}`",
            shell_word(name)
        ))),
        None => Ok(()),
    }
}

fn list(contexts: &NamedContexts, printer: Printer) -> Result<()> {
    if contexts.contexts.is_empty() && !printer.is_json() {
        note("no contexts; `folkmoot login` and `folkmoot context set` add one");
    }

    let mut rows = Vec::new();
    let mut records = Vec::new();
    for (name, context) in &contexts.contexts {
        let is_current = contexts.current.as_ref() == Some(name);
        let user = context.login.as_ref().map(|login| &login.user).or(context.user.as_ref());
        let mark = if is_current { "*" } else { "" };
        rows.push([
            name.clone(),
            mark.into(),
            context.endpoints.join(","),
            user.cloned().unwrap_or_default(),
            context.environment.clone().unwrap_or_default(),
        ]);
        records.push(json!({
            "name": name, "current": is_current, "endpoints": context.endpoints, "user": user,
            "environment": context.environment,
        }));
    }
    printer.print_list(
        ["NAME", "CURRENT", "ENDPOINTS", "USER", "ENVIRONMENT"],
        rows,
        || json!({ "contexts": records }),
    )
}
