//! UniFFI's generator, in the version that the native library is built with. `scripts/bindings` runs it.

fn main() {
    uniffi::uniffi_bindgen_main();
}
