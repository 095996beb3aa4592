//! Commands that need no member: `completion` and `version`.

use clap::{Args, CommandFactory};
use clap_complete::Shell;
use folkmoot_server::version::ETCD_VERSION;
use serde_json::json as value;

use crate::conventions::conventions;
use crate::failure::Result;
use crate::output::{Printer, plain};

/// Returns the version of the API: the first two numbers of the etcd version that the server reports.
fn api_version() -> &'static str {
    ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(api, _)| api)
}

/// Print a completion script for a shell
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot completion bash > /etc/bash_completion.d/folkmoot
  source <(folkmoot completion zsh)
  folkmoot completion fish > ~/.config/fish/completions/folkmoot.fish")]
pub struct CompletionArgs {
    /// Shell
    shell: Shell,
}

impl CompletionArgs {
    /// Prints the completion script for the commands of `C`.
    pub fn run<C: CommandFactory>(self, printer: Printer) -> Result<()> {
        let name = conventions().tool_name.unwrap_or("folkmoot");
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut C::command(), name, &mut script);
        let text = String::from_utf8_lossy(&script).into_owned();
        printer.print(|| script, || text.into())
    }
}

/// Print the version
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot version
  folkmoot version -w json
  folkmoot endpoint status                         versions of the members")]
pub struct VersionArgs {}

impl VersionArgs {
    pub fn run(self, printer: Printer) -> Result<()> {
        let version = env!("CARGO_PKG_VERSION");
        let api = api_version();
        let title = match conventions().tool_name {
            Some(name) => format!("{name} version: {ETCD_VERSION}"),
            None => format!("folkmoot version: {version}"),
        };

        printer.print(
            || plain::lines([title, format!("API version: {api}")]),
            || value!({ "version": version, "api": api }),
        )
    }
}
