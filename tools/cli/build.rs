//! Passes cargo's profile to the binary, which warns if it is a development build.

fn main() {
    let profile = std::env::var("PROFILE").expect("cargo sets PROFILE");
    println!("cargo::rustc-env=BUILD_PROFILE={profile}");
    println!("cargo::rerun-if-changed=build.rs");
}
