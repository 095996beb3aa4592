//! `import --from-consul`: copies the keys of a running Consul into a running store.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use folkmoot_agent::KV_VALUE_BYTES_DEFAULT;
use folkmoot_agent::consul::import::{Category, Finding, Import, Options, Report};
use folkmoot_diagnosis::text::printable;

use crate::context::Context;
use crate::environment;
use crate::failure::Result;
use crate::output::{note, plain};
use crate::progress::Progress;

/// The most findings of one category in the text output.
const FINDINGS_SHOWN: usize = 50;
const HEADING: &str = "From Consul";

#[derive(Args)]
#[group(requires = "from_consul")]
#[group(conflicts_with_all = ["source", "from", "live", "cluster_id", "ignore_log_tail", "skip_existing", "TargetArgs"])]
pub struct ConsulArgs {
    /// Copy the keys of the Consul at this address into the running store at --endpoints (experimental)
    ///
    /// Reads CONSUL_HTTP_TOKEN, CONSUL_HTTP_TOKEN_FILE, CONSUL_HTTP_SSL, CONSUL_CACERT, CONSUL_CLIENT_CERT,
    /// CONSUL_CLIENT_KEY and CONSUL_TLS_SERVER_NAME.
    #[arg(long, help_heading = HEADING, value_name = "URL")]
    pub from_consul: Option<String>,
    /// Copy only the keys that begin with this prefix, such as vault/ (experimental)
    #[arg(long, help_heading = HEADING)]
    prefix: Option<String>,
    /// Store the keys below this prefix, which must match the agents' --kv-prefix (experimental)
    #[arg(long, help_heading = HEADING, value_name = "PREFIX", default_value = "consul/")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    kv_prefix: String,
    /// Accept values up to this size, which must match the agents' setting (experimental)
    #[arg(long, help_heading = HEADING, value_name = "BYTES", default_value_t = KV_VALUE_BYTES_DEFAULT)]
    kv_max_value_bytes: usize,
    /// Replace the keys in the store that differ from Consul's, and delete those that are missing or locked there
    /// (experimental)
    #[arg(long, help_heading = HEADING)]
    overwrite: bool,
    /// List what would be copied, stay behind or not fit, and write nothing (experimental)
    #[arg(long, help_heading = HEADING)]
    dry_run: bool,
}

impl ConsulArgs {
    pub async fn run(&self, context: &Context, address: &str) -> Result<()> {
        let options = Options {
            address: address.to_owned(),
            prefix: self.prefix.clone().unwrap_or_default(),
            kv_prefix: self.kv_prefix.clone(),
            value_bytes_max: self.kv_max_value_bytes,
            overwrite: self.overwrite,
        };
        let store = context.store().await?;
        let import = Import::plan(options, &store, count_keys("Comparing")).await?;

        let report = import.report();
        context.printer.print(|| plain::lines(describe(report)), || serde_json::json!(report))?;
        if self.dry_run {
            import.check()?;
            note("Dry run: nothing was written.");
            return Ok(());
        }

        import.run(count_keys("Copying")).await?;
        note(&format!(
            "The keys are copied and verified. Next, start the agents with{} --kv-prefix {} --kv-writes",
            environment::flag(),
            self.kv_prefix
        ));
        Ok(())
    }
}

/// Returns a function that adds to the count on a progress line. The line disappears when the function is dropped.
fn count_keys(action: &'static str) -> impl Fn(usize) {
    let total = Arc::new(AtomicUsize::new(0));
    let shown = Arc::clone(&total);
    let line = Progress::new(move || format!("{action}: {} keys", shown.load(Relaxed)));
    move |keys| {
        let _keep_alive = &line;
        total.fetch_add(keys, Relaxed);
    }
}

fn describe(report: &Report) -> Vec<String> {
    let size = plain::size(report.bytes_to_copy);
    let mut lines = vec![format!(
        "Keys to copy: {} ({size}). Already in the store: {}.",
        report.keys_to_copy, report.keys_unchanged
    )];

    for (category, findings) in &report.findings {
        lines.push(format!("\n{}:", heading(*category)));
        for Finding { name, detail } in findings.iter().take(FINDINGS_SHOWN) {
            let separator = if detail.is_empty() { "" } else { ": " };
            lines.push(format!("  {}{separator}{}", printable(name), printable(detail)));
        }
        if findings.len() > FINDINGS_SHOWN {
            lines.push(format!("  and {} more, which -w json lists", findings.len() - FINDINGS_SHOWN));
        }
    }
    lines
}

fn heading(category: Category) -> &'static str {
    match category {
        Category::Held => "Keys held by a session are skipped. Their applications will lock them again",
        Category::Services => "Services stay behind. Register them with the new agents",
        Category::Outside => "Outside nodes and their instances stay behind. Repeat their catalog/register",
        Category::Maintenance => "Maintenance stays behind. Enable it again, or these will receive traffic",
        Category::PreparedQueries => "Prepared queries aren't supported. Look up their services directly",
        Category::Datacenters => "Other datacenters have their own keys. Import each one separately",
        Category::Acls => "ACLs stay behind. Give the agents an --http-token-file, or their API is open",
        Category::Conflicts => {
            "Keys in the store differ from Consul's. This is what --overwrite does to them"
        }
        Category::Blockers => "These problems prevent the import",
    }
}
