//! Transactions: `txn`.

use std::io::{self, IsTerminal as _};

use clap::Args;

use super::environment_guard::{self, GuardArgs};
use crate::context::Context;
use crate::failure::{EtcdExit, Result};
use crate::input;
use crate::output::{self, fields, json, plain};
use crate::values::boolean;

mod text;

const PROMPTS: [&str; 3] =
    ["compares:\n", "success requests (get, put, del):\n", "failure requests (get, put, del):\n"];

/// Check conditions and run operations, in one transaction
///
/// Reads three lists from standard input, each ended by an empty line: the conditions, the operations if
/// all of them hold, and the operations otherwise.
#[derive(Args)]
#[command(after_help = "\
Conditions compare version, create, mod, value or lease of a key: = != < >
Operations are get, put and del, with the flags of these commands.

Examples:
  Create a key if it does not exist (its create revision is 0), else read it:
    printf '%s\\n' 'create(\"names/kim\") = \"0\"' '' \\
      'put names/kim mine' '' 'get names/kim' '' | folkmoot txn

  Change a value only if it is unchanged since revision 41:
    folkmoot txn <<'END'
    mod(\"myshop/version\") = \"41\"

    put myshop/version 42

    get myshop/version

    END")]
pub struct TxnArgs {
    /// Prompt for the lists [default: only on a terminal]
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = boolean)]
    interactive: Option<bool>,
    #[command(flatten)]
    guard: GuardArgs,
}

impl TxnArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let is_interactive = self.interactive.unwrap_or_else(|| io::stdin().is_terminal());
        let input = if is_interactive { prompt_for()? } else { input::text()? };
        let (request, deletions) = text::parse(input.as_bytes())
            .map_err(|failure| failure.with_etcd_exit(EtcdExit::InvalidInput))?;

        let store = context.store().await?;
        environment_guard::confirm(&store, deletions.iter().filter_map(|keys| self.guard.unconfirmed(keys)))
            .await?;
        let response = store.commit(request).await?;
        context.printer.print_response(
            || plain::txn(&response, context.printer.is_hex()),
            || fields::txn(&response),
            || json::txn(&response),
        )
    }
}

/// Prompts for each list and reads up to the empty line that ends it.
fn prompt_for() -> Result<String> {
    let mut text = String::new();
    for prompt in PROMPTS {
        output::prompt(prompt)?;
        loop {
            let line = input::line()?;
            text += &line;
            if line.trim().is_empty() {
                break;
            }
        }
    }
    Ok(text)
}
