//! Sets the linker options for symbols that Node provides at runtime, and the folder for the type definitions.

use std::env;

/// The macros of napi write the type definitions to this folder. `napi build` sets it; `link-native.mjs` uses the default.
const TYPES_FOLDER: &str = "NAPI_TYPE_DEF_TMP_FOLDER";

fn main() {
    napi_build::setup();
    if let (None, Ok(out)) = (env::var_os(TYPES_FOLDER), env::var("OUT_DIR")) {
        println!("cargo::rustc-env={TYPES_FOLDER}={out}");
    }
}
