//! The names that completion reads from the store. Any client may have written them, so they are untrusted.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::{Arg, Args as _, Command, FromArgMatches as _};
use folkmoot_client::{Client, RecipeKind};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::client::PasswordOrigin;
use crate::command_line::CommandLine;
use crate::failure::{Failure, Result};
use crate::globals::Globals;

/// Longest time for which the shell waits for the store.
const TIMEOUT: Duration = Duration::from_secs(1);
const NAMES_MAX: usize = 200;
const NAME_BYTES_MAX: usize = 200;
/// Punctuation that no shell interprets within a word.
const SAFE_PUNCTUATION: &str = "-_./:@+,";
/// The kinds of holders that `lock` can contend with.
const LOCK_KINDS: [&str; 4] = ["lock", "read", "write", "semaphore"];
const CONCURRENT_READS: usize = 32;

/// A set of names in the store.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Names {
    Services {
        namespace: String,
    },
    RegistryNamespaces,
    ConfigNamespaces,
    Recipes(RecipeKind),
    Locks,
    /// The services of the default namespace, the configurations and the recorded recipes.
    Subjects,
}

impl Names {
    /// Returns the names that an argument of the line's command takes, if they are in the store.
    pub(super) fn of(line: &CommandLine, argument: &Arg) -> Option<Self> {
        let command = line.path.first()?.as_str();
        Some(match (command, argument.get_id().as_str()) {
            ("registry", "service") => {
                let namespace = line.get("namespace").map_or("default".into(), |name| name.to_string_lossy());
                Self::Services { namespace: namespace.into_owned() }
            }
            ("registry" | "render", "namespace") | ("agent", "namespaces") => Self::RegistryNamespaces,
            ("config", "namespace" | "extends" | "against") => Self::ConfigNamespaces,
            ("job" | "every", "name") => Self::Recipes(RecipeKind::Job),
            ("queue", "name") => Self::Recipes(RecipeKind::Queue),
            ("elect" | "leader", "name") => Self::Recipes(RecipeKind::Election),
            ("lock", "name") => Self::Locks,
            ("events" | "problem", "subject") => Self::Subjects,
            _ => return None,
        })
    }

    /// Returns the names that begin with `start`, from the store that the line and the environment select. Returns none
    /// after any failure, because a message would garble the line.
    pub(super) fn read(self, line: &CommandLine, start: &str) -> Vec<String> {
        let Some(globals) = globals(line) else { return Vec::new() };
        let key_prefix = line.get("key-prefix").unwrap_or_default().to_string_lossy().into_owned();
        let prefix = start.to_owned();

        let read = move || -> Result<Vec<String>> {
            let no_prompt = |_: &str| Err(Failure::usage("password missing"));
            let selection = globals.selection()?;
            let environment = globals.environment(selection.as_ref())?.unwrap_or_default();
            let mut connect = globals.connect_in(selection.as_ref(), no_prompt)?;
            // Tab must not run a command that hasn't been entered yet, or leave one behind at the timeout.
            if matches!(connect.password_origin, Some(PasswordOrigin::Command(_))) {
                return Ok(Vec::new());
            }
            // The timeout could interrupt a renewal, which would lose the new refresh token.
            connect.login = None;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let store = connect.store().await?.in_environment(&environment)?.namespace(&key_prefix);
                Ok(self.request(&store, &prefix).await?)
            })
        };

        // A thread, because a timer cannot interrupt a blocking call, such as the read of a password from a pipe.
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || sender.send(read()));
        match receiver.recv_timeout(TIMEOUT) {
            Ok(Ok(names)) => select(names, start),
            Ok(Err(_)) | Err(_) => Vec::new(),
        }
    }

    /// Returns at least the names that begin with `start`.
    async fn request(self, store: &Client, start: &str) -> folkmoot_client::Result<Vec<String>> {
        match self {
            Self::Services { namespace } => store.registry(&namespace).services().await,
            Self::RegistryNamespaces => store.folders("services/").await,
            Self::ConfigNamespaces => config_namespaces(store, start).await,
            Self::Recipes(kind) => {
                let recipes = store.recipes(start).await?.into_iter();
                Ok(recipes.filter(|(_, recorded)| *recorded == kind).map(|(name, _)| name).collect())
            }
            Self::Subjects => {
                // A user may be allowed to read only some of the three.
                let mut names = store.registry("default").services().await.unwrap_or_default();
                names.extend(config_namespaces(store, start).await.unwrap_or_default());
                names
                    .extend(store.recipes(start).await.unwrap_or_default().into_iter().map(|(name, _)| name));
                Ok(names)
            }
            // Locks are in no catalog. Without a prefix, the search would read the names of all keys.
            Self::Locks if start.is_empty() => Ok(Vec::new()),
            Self::Locks => {
                let holders = store.locks(start).await?.into_iter();
                let locks = holders.filter(|holder| LOCK_KINDS.contains(&holder.kind.as_str()));
                Ok(locks.map(|lock| lock.name).collect())
            }
        }
    }
}

/// Like [`Client::configs`], which takes one round trip after the other for all namespaces.
async fn config_namespaces(store: &Client, start: &str) -> folkmoot_client::Result<Vec<String>> {
    let folders = store.folders("config/").await?.into_iter().filter(|name| name.starts_with(start));
    let if_existing = async |name: String| {
        let exists = store.config(&name).is_in_use().await?;
        folkmoot_client::Result::Ok(exists.then_some(name))
    };

    let names: Vec<_> =
        stream::iter(folders).map(if_existing).buffered(CONCURRENT_READS).try_collect().await?;
    Ok(names.into_iter().flatten().collect())
}

/// Parses only the global options of the line, because the rest is incomplete.
fn globals(line: &CommandLine) -> Option<Globals> {
    let parser = Globals::augment_args(Command::new("")).no_binary_name(true).args_override_self(true);
    let is_global = |long: &str| parser.get_arguments().any(|option| option.get_long() == Some(long));
    let flags = line.flags.iter().filter(|(long, _)| is_global(long)).cloned().collect();

    let words: Vec<OsString> = CommandLine { flags, ..CommandLine::default() }.into_words();
    Globals::from_arg_matches(&parser.try_get_matches_from(words).ok()?).ok()
}

/// Returns at most [`NAMES_MAX`] safe names that begin with `start`, in order.
fn select(names: Vec<String>, start: &str) -> Vec<String> {
    let mut names: BTreeSet<_> =
        names.into_iter().filter(|name| name.starts_with(start) && is_safe(name)).collect();

    // A shell inserts the common prefix of the candidates. With the last name among them, it is that of all names.
    let last = names.pop_last();
    names.into_iter().take(NAMES_MAX - 1).chain(last).collect()
}

/// Whether a shell can show the name and insert it without quotes, and the command takes it for no flag.
fn is_safe(name: &str) -> bool {
    let is_plain = |character: char| character.is_alphanumeric() || SAFE_PUNCTUATION.contains(character);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('-') && name.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_a_shell_or_a_terminal_would_interpret_are_omitted() {
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        let mut names = ["", "--force", &long, "billing/größe-1.2_a:b"].map(String::from).to_vec();
        let special = " \t\n\r\0\x1b\x7f\u{9b}\u{202e}$`'\"\\;&|<>(){}[]*?!#~=%^";
        names.extend(special.chars().map(|character| format!("a{character}b")));
        assert_eq!(select(names, ""), ["billing/größe-1.2_a:b"]);
    }

    #[test]
    fn a_shortened_list_has_the_common_prefix_of_the_whole() {
        let mut names: Vec<_> = (0..2 * NAMES_MAX).map(|number| format!("api-{number}")).collect();
        names.extend(["auth", "web"].map(String::from));

        let selected = select(names, "a");
        assert_eq!(selected.len(), NAMES_MAX);
        assert_eq!([&selected[0], &selected[NAMES_MAX - 1]], ["api-0", "auth"]);
    }
}
