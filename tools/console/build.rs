//! Lists the compressed files of the web app, for the binary to embed. They come from `make console`. Without them, as in
//! `cargo install --git`, this script builds the app with npm. If that fails, or with `CONSOLE=no`, there are no pages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

const APP: &str = "web";
const PAGES: &str = "dist/app";
/// The files and folders of the app that its build reads.
const SOURCES: [&str; 7] = [
    "index.html",
    "package.json",
    "package-lock.json",
    "src",
    "svelte.config.js",
    "tsconfig.json",
    "vite.config.ts",
];

/// Writes `files.rs`: a slice with the name and the gzipped content of each file of the built web app.
fn main() -> io::Result<()> {
    // This folder exists in a fresh clone. Cargo would run the script each time for a missing one.
    println!("cargo::rerun-if-changed={APP}/dist");

    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let mut rows = list_pages(Path::new(APP))?;
    if rows.is_empty() {
        println!("cargo::rerun-if-env-changed=CONSOLE");
        if env::var_os("CONSOLE").is_none_or(|value| value != "no") {
            rows = build_pages(&out.join("app")).unwrap_or_else(warn);
        }
    }
    fs::write(out.join("files.rs"), format!("&[{}]", rows.concat()))
}

fn warn(error: io::Error) -> Vec<String> {
    println!("cargo::warning=the console will have no pages: install Node 22.12 or newer, or set CONSOLE=no");
    for line in error.to_string().lines() {
        println!("cargo::warning={line}");
    }
    Vec::new()
}

/// Returns a row of the slice for each built file of the app in this folder.
fn list_pages(app: &Path) -> io::Result<Vec<String>> {
    let mut rows = Vec::new();
    for entry in fs::read_dir(app.join(PAGES)).into_iter().flatten() {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".gz") {
            rows.push(format!("({name:?}, include_bytes!({:?})),", entry.path().canonicalize()?));
        }
    }
    rows.sort();
    Ok(rows)
}

/// Builds a copy of the app in the folder `copy`, because a build script must not change its sources.
fn build_pages(copy: &Path) -> io::Result<Vec<String>> {
    if copy.exists() {
        fs::remove_dir_all(copy)?;
    }
    fs::create_dir(copy)?;
    for name in SOURCES {
        println!("cargo::rerun-if-changed={APP}/{name}");
        run(Command::new("cp").arg("-R").arg(Path::new(APP).join(name)).arg(copy))?;
    }

    let install = ["ci", "--omit=dev", "--engine-strict", "--ignore-scripts", "--no-audit", "--no-fund"];
    run(Command::new("npm").args(install).current_dir(copy))?;
    run(Command::new("npm").args(["run", "--silent", "build"]).current_dir(copy))?;
    fs::remove_dir_all(copy.join("node_modules"))?;
    list_pages(copy)
}

fn run(command: &mut Command) -> io::Result<()> {
    let program = command.get_program().display().to_string();
    let output =
        command.output().map_err(|error| io::Error::other(format!("cannot run {program}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr))))
}
