//! Checks each SDK's public API ("surface") against the manifest `api.toml`, and compares the SDKs' conformance reports
//! with each other. Also prints the manifest as tables, for the site.

mod manifest;
mod page;
mod report;
mod surface;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand};

use crate::manifest::{Language, Manifest};
use crate::report::Report;
use crate::surface::Surface;

const MANIFEST: &str = "testing/conformance/api.toml";
const SCENARIOS: &str = "testing/conformance/scenarios";

#[derive(Parser)]
#[command(version, about = "Compare the SDKs with the manifest and with each other")]
struct Flags {
    /// Root directory of the project.
    #[arg(long, default_value = ".")]
    root: PathBuf,
    /// File with the class path of the SDKs for the JVM and their tests, as arguments for `java`.
    #[arg(long, default_value = "target/jvm/arguments")]
    java_arguments: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Print the public names of an SDK: rust, python, python-sync, node, kotlin, java or ruby.
    Surface { language: String },
    /// Compare the public APIs and the reports, and fail on any difference.
    Check {
        /// Languages without an SDK; fails if one has an SDK.
        #[arg(long, value_delimiter = ',')]
        absent: Vec<String>,
        /// Reports of conformance runs; without any, only the APIs are compared.
        #[arg(long, num_args = 1..)]
        report: Vec<PathBuf>,
    },
    /// Print the operations, errors and scenarios as tables in Markdown.
    Tables,
}

/// Returns the public APIs of a language's SDK, or an empty list if there is no SDK. Python has two, async and sync,
/// which must match.
fn surfaces(flags: &Flags, language: Language) -> Result<Vec<(&'static str, Surface)>, String> {
    let root = &flags.root;
    let rust = root.join("sdk-rust");
    let python = root.join("sdk-python/python/folkmoot");
    let node = root.join("sdk-node");
    Ok(match language {
        Language::Rust if rust.exists() => vec![("rust", surface::rust::surface(&rust)?)],
        Language::Python if python.exists() => vec![
            ("python", surface::python::surface(&python, "")?),
            // The sync API reuses the async package's value and error classes.
            (
                "python-sync",
                surface::python::surface(&python, "sync")?.over(surface::python::surface(&python, "")?),
            ),
        ],
        Language::Node if node.exists() => {
            let places = ["dist/index.d.ts", "index.d.ts"].map(|place| node.join(place));
            let place = places.iter().find(|place| place.exists());
            let place = place.ok_or("sdk-node has neither dist/index.d.ts nor index.d.ts: build it first")?;
            vec![("node", surface::node::surface(place)?)]
        }
        Language::Kotlin | Language::Java if root.join("sdk-jvm").exists() => {
            let arguments = format!("@{}", flags.java_arguments.display());
            let arguments = [&arguments, "io.folkmoot.test.Surface", language.name()];
            vec![(language.name(), Surface::printed_by(Command::new("java").args(arguments))?)]
        }
        Language::Ruby if root.join("sdk-ruby").exists() => {
            let script = root.join("sdk-ruby/conformance/surface.rb");
            vec![("ruby", Surface::printed_by(Command::new("ruby").arg(script))?)]
        }
        _ => Vec::new(),
    })
}

fn print_line(text: &str) {
    // Write errors, such as a closed pipe, are ignored.
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn check(flags: &Flags, absent: &[String], reports: &[PathBuf]) -> Result<Vec<String>, String> {
    let root = &flags.root;
    let manifest = Manifest::load(&root.join(MANIFEST))?;
    let mut wrong = Vec::new();
    let mut there = BTreeMap::new();
    for language in Language::ALL {
        let name = language.name();
        let found = surfaces(flags, language)?;
        match (found.is_empty(), absent.iter().any(|one| one == name)) {
            (true, true) => print_line(&format!("{name}: absent")),
            (true, false) => {
                wrong.push(format!("{name}: no SDK found; if that is intended, add --absent {name}"))
            }
            (false, true) => wrong.push(format!("{name}: SDK found; remove --absent {name}")),
            (false, false) => {}
        }
        for (which, surface) in &found {
            let differences = manifest.compare(language, surface);
            print_line(&format!(
                "{which}: {} public names, {} differences",
                surface.names.len(),
                differences.len()
            ));
            wrong.extend(differences.into_iter().map(|difference| format!("{which}: {difference}")));
        }
        there.insert(name, !found.is_empty());
    }
    for name in absent.iter().filter(|name| !there.contains_key(name.as_str())) {
        wrong.push(format!("unknown language: --absent {name}"));
    }
    if reports.is_empty() {
        return Ok(wrong);
    }
    let reports = reports.iter().map(|path| Report::load(path)).collect::<Result<Vec<_>, _>>()?;
    wrong.extend(report::compare(&reports, &there));
    let scenarios = page::load_scenarios(&root.join(SCENARIOS))?;
    wrong.extend(report::complete(&reports, &scenarios));
    Ok(wrong)
}

fn print_tables(flags: &Flags) -> Result<(), String> {
    let manifest = Manifest::load(&flags.root.join(MANIFEST))?;
    let scenarios = page::load_scenarios(&flags.root.join(SCENARIOS))?;
    print_line(&page::tables(&manifest, &scenarios));
    Ok(())
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    let outcome = match &flags.verb {
        Verb::Surface { language } => {
            let all = Language::ALL
                .iter()
                .map(|language| surfaces(&flags, *language))
                .collect::<Result<Vec<_>, _>>();
            all.map(|all| {
                for (_, surface) in all.into_iter().flatten().filter(|(name, _)| name == language) {
                    for (name, parameters) in surface.names {
                        print_line(&format!(
                            "{name} {}",
                            parameters.into_iter().collect::<Vec<_>>().join(" ")
                        ));
                    }
                }
                Vec::new()
            })
        }
        Verb::Check { absent, report } => check(&flags, absent, report),
        Verb::Tables => print_tables(&flags).map(|()| Vec::new()),
    };
    let wrong = outcome.unwrap_or_else(|error| vec![error]);
    for one in &wrong {
        let _ = writeln!(std::io::stderr(), "{one}");
    }
    if wrong.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
