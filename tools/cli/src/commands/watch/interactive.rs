//! Interactive mode of `watch`: several watches in one process, each started by a line of standard input.

use std::{io, thread};

use clap::Parser;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;

use super::WatchArgs;
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{EtcdExit, Failure, Result};
use crate::signals::StopRequests;
use crate::{command_line, input, output};

/// A line of standard input, parsed like the `watch` command with its flags.
#[derive(Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
enum InputLine {
    Watch(WatchArgs),
}

/// Runs the watches until standard input ends or the process receives a stop request. An invalid line, or a watch that
/// fails, is reported and does not affect the others.
pub async fn run(context: &Context) -> Result<()> {
    let mut stop_requests = StopRequests::listen_to_all()?;
    let mut lines = lines()?;
    let mut watches: FuturesUnordered<LocalBoxFuture<'_, Result<()>>> = FuturesUnordered::new();

    loop {
        tokio::select! {
            line = lines.recv() => match line.as_deref().map(<[u8]>::trim_ascii) {
                Some(b"") => {}
                Some(line) => match command_line::parse_input(line) {
                    Ok(InputLine::Watch(watch)) => watches.push(watch.follow(context).boxed_local()),
                    Err(reason) => note(&format!("invalid command: {}: {reason}", line.escape_ascii())),
                },
                None if conventions().watch_fails_at_end_of_input => {
                    return Err(Failure::new("standard input ended").with_etcd_exit(EtcdExit::InvalidInput));
                }
                None => return Ok(()),
            },
            Some(end) = watches.next() => report(&end),
            () = stop_requests.next() => break,
        }
    }

    // Each watch has received the stop request too. Wait while they stop their child processes.
    while let Some(end) = watches.next().await {
        report(&end);
    }
    Ok(())
}

/// Returns the lines of standard input. They are read on a detached thread, because a blocked read cannot be cancelled
/// and would keep the tokio runtime from shutting down.
fn lines() -> io::Result<mpsc::Receiver<Vec<u8>>> {
    let (sender, receiver) = mpsc::channel(1);
    thread::Builder::new().name("stdin".into()).spawn(move || {
        let read = || input::line().inspect_err(|error| output::note(&error.to_string())).ok();
        for line in std::iter::from_fn(read).take_while(|line| !line.is_empty()) {
            if sender.blocking_send(line.trim_end_matches('\n').into()).is_err() {
                return;
            }
        }
    })?;
    Ok(receiver)
}

fn report(end: &Result<()>) {
    if let Err(failure) = end
        && !failure.message().is_empty()
    {
        note(failure.message());
    }
}

fn note(text: &str) {
    output::note(&format!("Error: {text}"));
}
