//! The `folkmoot` binary: `serve` and `dev` run a member, all other commands are clients. When invoked as `etcd`,
//! `etcdctl` or `etcdutl`, it acts as a drop-in replacement for that program.
//!
//! Results go to standard output, as text or with `-w json` as JSON; everything else goes to standard error. Exit
//! codes: 0 success, 1 failure, 2 wrong usage, 3 degraded (`inspect`); under the names of etcd's tools, their codes.
//! Protocol logic belongs to the server and the client library.

use std::env;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::CommandFactory as _;

use crate::args::{Cli, Command};
use crate::command_line::etcd_tools;
use crate::commands::Reach;
use crate::conventions::conventions;
use crate::failure::{Failure, Result, exit_with};
use crate::program::Program;

mod agent;
mod args;
mod child;
mod client;
mod command_line;
mod commands;
mod completion;
mod console;
mod context;
mod conventions;
mod environment;
mod failure;
mod globals;
mod help;
mod input;
mod instance_id;
mod named_contexts;
mod os;
mod outages;
mod output;
mod password;
mod problem_metrics;
mod program;
mod progress;
mod proxy;
mod serve;
mod service_runtime;
mod settings;
mod signals;
mod units;
mod values;
mod variables;
mod visible_arguments;
mod words;

/// With this variable, the tests of upgrades run this binary as a later release with a new format.
const NEXT_FORMAT_VARIABLE: &str = "UNSAFE_FOLKMOOT_NEXT_FORMAT";

fn main() -> ExitCode {
    visible_arguments::mask();
    if env::var_os(NEXT_FORMAT_VARIABLE).is_some() {
        folkmoot_server::pretend_next_format();
    }

    match run(conventions::arguments()) {
        Ok(()) => {
            output::stderr::flush_briefly();
            ExitCode::SUCCESS
        }
        Err(failure) => {
            // The last notes may be the only explanation.
            output::stderr::flush();
            if !failure.message().is_empty() {
                // Ignore write errors: if stderr is closed, there is nowhere to report them.
                let _ = writeln!(io::stderr(), "Error: {}", failure.message());
            }
            failure.exit_code()
        }
    }
}

fn run(words: Vec<OsString>) -> Result<()> {
    match program::select(words) {
        Program::Server(words) => serve::run(words, None),
        Program::Dev(words) => agent::dev(words),
        Program::Watchdog => child::watchdog::run(),
        Program::Proxy(words) => proxy::run(words),
        Program::Complete(words) => completion::run(Cli::command(), &words),
        Program::MissingShell => Err(Failure::usage(
            "Folkmoot's image has no shell: make the container's command what the shell would run, such as \
             `etcd --name a` or `dev --trusted-network`, and run scripts in another image",
        )),
        Program::Command(words) if !conventions().has_etcd_exit_codes && help::wants_all(&words[1..]) => {
            Ok(write!(anstream::stdout(), "{}", help::page_of_all(Cli::command()).ansi())?)
        }
        Program::Command(words) => match command_line::parse(words.clone()) {
            Ok(cli) => run_command(cli),
            Err(error) if conventions().has_etcd_exit_codes => etcd_tools::report(&error),
            Err(error) => exit_with(&help::lay_out::<Cli>(error, words)),
        },
    }
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

fn run_command(cli: Cli) -> Result<()> {
    match cli.command {
        Command::Serve(_) => Err(Failure::usage(
            "options of client commands have no effect on a server: serve must be the first word",
        )),
        Command::Dev(_) => Err(Failure::usage("dev must be the first word")),
        Command::Agent(args) => args.run(&cli.globals),
        Command::Console(args) => args.run(&cli.globals),
        Command::Completion(args) => args.run::<Cli>(cli.globals.printer()?),
        Command::Version(args) => args.run(cli.globals.printer()?),
        Command::Context(args) => args.run(&cli.globals),
        Command::Cluster(args) => runtime()?.block_on(args.run(&cli.globals)),
        Command::Login(args) => runtime()?.block_on(args.run(&cli.globals)),
        Command::Logout(args) => runtime()?.block_on(args.run(&cli.globals)),
        Command::Client(command) => {
            if command.reach() == Reach::Environment {
                let name = cli.globals.environment(cli.globals.usable_selection()?.as_ref())?;
                // SAFETY: no thread has started yet.
                unsafe { environment::enter(name) };
            }
            let context = match &*command {
                commands::ClientCommand::Import(args) if args.is_from_etcd() => {
                    cli.globals.unnamed_context()?
                }
                _ => cli.globals.context()?,
            };
            if let Some(name) = cli.globals.context_name() {
                child::pass_on_context(name, cli.globals.overridden_variables());
            }
            let _renewer =
                context.connect.login.clone().map(|login| login.keep_fresh(output::note)).transpose()?;
            let runtime = runtime()?;

            let has_deadline = matches!(*command, commands::ClientCommand::Inspect(_));
            let result = runtime.block_on(command.run(&context));
            if has_deadline {
                // A drop would wait for name lookups that hang.
                runtime.shutdown_background();
            }
            result.map_err(Failure::naming_environment)
        }
    }
}
