//! `config exec`. The SDK decides which configuration is due; this module applies it, and confirms the outcome.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use folkmoot_client::recipes::config::{ConfigChange, ConfigEvent, ConfigWatch};
use serde_json::{Map, Value};

use super::check_period::{CheckPeriod, CheckPeriodArgs, Rules, Verdict};
use super::environment::EnvironmentArgs;
use super::{BatchArgs, LayerArgs, ReaderArgs, note_event, note_missing};
use crate::child::{ChildArgs, Running, is_ctrl_c, is_signalled, outcome};
use crate::context::Context;
use crate::failure::Result;
use crate::output::note;
use crate::signals::StopRequests;

/// Time in a batch for starting the command and for reporting the verdict.
const BATCH_MARGIN: Duration = Duration::from_secs(5);

/// Run a command with the configuration as environment variables, and restart it after each change
///
/// limits/rps becomes LIMITS_RPS, and a list becomes JSON. Variables can control an application, so bound their
/// names with --prefix or --only.
///
/// The instances of a namespace restart in batches. A command that fails its health check period returns to the
/// previous values, and marks the release as failed. Exits with the command's exit code. For an application that
/// reloads a file after a signal, use render --reload.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot config exec shop --prefix SHOP_ -- ./server
  folkmoot config exec shop --only PORT,LIMITS_RPS --cache-dir cache \\
    --check-http http://127.0.0.1:8080/health -- ./server
  folkmoot config exec /myapp/ --prefix APP_ --once -- env    from plain keys")]
pub(super) struct ExecArgs {
    /// Configuration namespace
    namespace: String,
    /// Command with its arguments, after --
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    environment: EnvironmentArgs,
    /// Run the command once, without a health check period, and ignore later changes
    #[arg(long, conflicts_with_all = ["probe", "min_uptime"])]
    once: bool,
    /// Keep the last accepted configuration here, to start despite an outage
    #[arg(long, value_name = "DIR")]
    cache_dir: Option<PathBuf>,
    #[command(flatten)]
    layers: LayerArgs,
    #[command(flatten)]
    reader: ReaderArgs,
    #[command(flatten)]
    child: ChildArgs,
    #[command(flatten)]
    batches: BatchArgs,
    #[command(flatten)]
    check_period: CheckPeriodArgs,
}

impl ExecArgs {
    pub async fn run(self, context: &Context) -> Result<()> {
        let rules = self.check_period.rules(self.environment.credentials)?;
        let batch_limit = self.child.kill_after.saturating_add(rules.limit).saturating_add(BATCH_MARGIN);
        let batches = self.batches.with_times(batch_limit, rules.typical());

        let store = context.connect.lazy()?;
        let mut builder =
            self.reader.builder(&store, &self.namespace).initial_timeout(context.connect.command_timeout);
        for namespace in &self.layers.extends {
            builder = builder.extends(namespace);
        }
        if let Some(dir) = &self.cache_dir {
            builder = builder.cache_dir(dir);
        }
        builder = if self.once { builder.once() } else { builder.rolling_restart(batches) };

        let environment = self.environment.clone();
        let mut config =
            builder.validate(move |_, tree| environment.variables(tree).map(drop)).open().await?;
        if config.current().as_object().is_some_and(Map::is_empty) {
            note_missing(&store, "values").await;
        }

        let result = self.supervise(&mut config, rules).await;
        config.withdraw().await;
        result
    }

    /// Starts the command with the current configuration, and applies changes until the command ends for good.
    async fn supervise(&self, config: &mut ConfigWatch<Value>, rules: Rules) -> Result<()> {
        let stop_requests = StopRequests::listen_to_all()?;
        let ConfigEvent::Changed(current) = config.next().await? else {
            unreachable!("the first event is a change")
        };
        self.environment.note_omitted(&current.new);

        let running = self.environment.start(&self.command, &current.new)?;
        let check_period = rules.begin();
        let supervisor = Supervisor {
            args: self,
            config,
            rules,
            current,
            running,
            check_period,
            has_ended: false,
            has_worked: false,
        };
        supervisor.run(stop_requests).await
    }
}

struct Supervisor<'a> {
    args: &'a ExecArgs,
    config: &'a mut ConfigWatch<Value>,
    rules: Rules,
    current: ConfigChange<Value>,
    running: Running,
    check_period: CheckPeriod,
    /// Whether the command has ended, and waits for other values.
    has_ended: bool,
    /// Whether the command has passed any health check period.
    has_worked: bool,
}

impl Supervisor<'_> {
    /// Reports the verdicts on the command and applies new configurations. Returns the command's outcome after a stop
    /// request, or after an exit that no other configuration follows.
    async fn run(mut self, mut stop_requests: StopRequests) -> Result<()> {
        loop {
            // The stop request has priority: a service manager signals the command too, whose end is then no failure.
            tokio::select! {
                biased;
                () = stop_requests.next() => return outcome(self.running.stop(self.args.child.kill_after).await?),
                status = self.running.wait(), if !self.has_ended => {
                    let status = status?;
                    self.has_ended = true;
                    let starts_again = self.evaluate_exit(status).await;
                    if !starts_again {
                        return outcome(status);
                    }
                }
                verdict = self.check_period.next(), if !self.has_ended => {
                    self.confirm(verdict).await;
                }
                event = self.config.next() => match event? {
                    ConfigEvent::Changed(change) => self.apply(change).await?,
                    event => note_event(&event),
                },
            }
        }
    }

    /// Reports the exit of the command as a verdict on its configuration, unless the exit is a regular end. Returns
    /// whether the command starts again, with other values.
    async fn evaluate_exit(&mut self, status: ExitStatus) -> bool {
        let is_checking = !self.check_period.is_decided();
        let verdict = match outcome(status) {
            // Ctrl-C, or a stop signal after the health check period, ends the command on purpose and is no verdict.
            Err(failure) if is_ctrl_c(&failure) || (is_signalled(&failure) && !is_checking) => return false,
            Err(_) => Err(format!("command failed with {status}")),
            // The command kept running with earlier values, so even a successful exit is a failure of this release.
            // Accepting it would end one instance after the other.
            Ok(()) if is_checking && self.has_worked => {
                Err("command ended during its health check period".to_owned())
            }
            Ok(()) if is_checking && self.check_period.has_been_healthy() => Ok(()),
            // Many applications exit with 0 after a wrong value. The command may also be a job, so it is not repeated.
            Ok(()) if is_checking && !self.args.once => {
                let reason = "command ended during its health check period; if that is normal, \
                              pass --once or lower --min-uptime";
                note(reason);
                note("this can fail a pending release for all readers; config retry takes that back");
                self.config.abandon(&self.current, reason.to_owned()).await;
                return false;
            }
            Ok(()) => return false,
        };
        self.confirm(verdict).await
    }

    /// Reports a verdict on the current configuration. Returns whether it was a failure after which the watch delivers
    /// another configuration, such as the last accepted one.
    async fn confirm(&mut self, verdict: Verdict) -> bool {
        let is_replaced = self.config.confirm(&self.current, verdict.clone()).await;
        match verdict {
            Ok(()) => self.has_worked = true,
            Err(reason) if is_replaced => note(&format!("release rejected: {reason}")),
            Err(reason) if self.has_ended && !self.check_period.is_decided() && !self.args.once => {
                note(&format!(
                    "{reason} during its health check period, and no other configuration is left to try"
                ));
            }
            // This process is about to end with the command's exit code.
            Err(_) if self.has_ended => {}
            Err(reason) => note(&format!("command keeps running, but its {reason}")),
        }
        is_replaced
    }

    /// Restarts the command for a new configuration, and begins a new health check period.
    async fn apply(&mut self, change: ConfigChange<Value>) -> Result<()> {
        let environment = &self.args.environment;
        environment.note_omitted(&change.new);

        let is_unchanged = environment.variables(&change.new) == environment.variables(&self.current.new);
        self.current = change;
        // The command already has these variables, so its verdict also holds for this configuration.
        if is_unchanged && !self.has_ended {
            self.check_period.repeat();
            return Ok(());
        }

        note(&format!("restarting the command; changed={:?}", self.current.changed_paths));
        // The whole process group ends first, so no old process can pass the new health check.
        self.running.stop(self.args.child.kill_after).await?;
        self.running = environment.start(&self.args.command, &self.current.new)?;
        self.has_ended = false;

        self.check_period = self.rules.begin();
        Ok(())
    }
}
