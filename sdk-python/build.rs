//! Sets the linker options for symbols that Python provides at runtime.

fn main() {
    pyo3_build_config::add_extension_module_link_args();
}
