//! The command line: the list of all commands.

use clap::{Parser, Subcommand};

use crate::agent::{AgentArgs, DevArgs};
use crate::commands::ClientCommand;
use crate::commands::cluster::ClusterArgs;
use crate::commands::contexts::ContextArgs;
use crate::commands::local::VersionArgs;
use crate::commands::login::{LoginArgs, LogoutArgs};
use crate::completion::CompletionArgs;
use crate::console::ConsoleArgs;
use crate::globals::Globals;
use crate::serve::ServeArgs;

#[cfg(test)]
mod tests;

/// Service discovery, live configuration and coordination, on a store that speaks the etcd v3 API
#[derive(Parser)]
#[command(
    name = "folkmoot",
    version,
    max_term_width = 110,
    subcommand_required = true,
    arg_required_else_help = true,
    args_override_self = true,
    after_help = "\
Examples:
  folkmoot serve                                   a member on 127.0.0.1:2379
  folkmoot put myshop/version 42                   from another shell
  folkmoot get myshop/ --prefix
  folkmoot lock deploy ./deploy.sh                 runs while holding the lock

Each command has its own examples: folkmoot get --help
Connection options are also read from the environment: --dial-timeout from
FOLKMOOT_DIAL_TIMEOUT or ETCDCTL_DIAL_TIMEOUT.
Exit codes: 0 success; 1 failure, reported on standard error; 2 wrong usage.
Anything marked as experimental may change in any release, and so may the
output of commands that etcdctl doesn't have: see docs/reference/stability.md"
)]
pub struct Cli {
    /// Options of every command.
    #[command(flatten)]
    pub globals: Globals,
    /// The selected command.
    #[command(subcommand)]
    pub command: Command,
}

/// All commands.
#[derive(Subcommand)]
pub enum Command {
    Serve(ServeArgs),
    Agent(Box<AgentArgs>),
    Dev(DevArgs),
    Console(ConsoleArgs),
    #[command(flatten)]
    Client(Box<ClientCommand>),
    Cluster(ClusterArgs),
    Login(LoginArgs),
    Logout(LogoutArgs),
    Context(ContextArgs),
    Completion(CompletionArgs),
    Version(VersionArgs),
}
