//! The command `version`, which needs no member.

use clap::Args;
use folkmoot_server::version::ETCD_VERSION;
use serde_json::json as value;

use crate::conventions::conventions;
use crate::failure::Result;
use crate::output::{Printer, plain};

/// Returns the version of the API: the first two numbers of the etcd version that the server reports.
fn api_version() -> &'static str {
    ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(api, _)| api)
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
