//! Lists the compressed files that `make console` has built. Without them, the binary has a console without pages.

use std::path::Path;
use std::{env, fs, io};

/// Writes `files.rs`: a slice with the name and the gzipped content of each file of the built web app. The slice is
/// empty if the app has not been built.
fn main() -> io::Result<()> {
    // This folder exists in a fresh clone. Cargo would run the script each time for a missing one.
    println!("cargo::rerun-if-changed=../../console/dist");

    let mut rows = Vec::new();
    for entry in fs::read_dir("../../console/dist/app").into_iter().flatten() {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".gz") {
            rows.push(format!("({name:?}, include_bytes!({:?})),", entry.path().canonicalize()?));
        }
    }
    rows.sort();

    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    fs::write(Path::new(&out).join("files.rs"), format!("&[{}]", rows.concat()))
}
