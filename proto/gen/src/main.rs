//! Regenerates `proto/src/gen/` from `proto/proto/`.
//!
//! ```text
//! cargo run -p folkmoot-proto-gen             write the files
//! cargo run -p folkmoot-proto-gen -- --check  write nothing; exit 1 if a committed file differs
//! ```
//!
//! The output is committed, so building Folkmoot needs neither a protobuf compiler nor a build script. The parser is
//! `protox`, which is written in Rust, so this program does not need `protoc` either. Beside the Rust code, the output
//! contains the description of all messages and services, from which the JSON gateway converts.
#![allow(clippy::print_stdout, clippy::print_stderr)]

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, fs, process};

use protox::prost::Message as _;

/// The files to compile, together with their imports.
const PROTO_FILES: [&str; 7] = [
    "mvccpb/kv.proto",
    "authpb/auth.proto",
    "etcdserverpb/rpc.proto",
    "v3lockpb/v3lock.proto",
    "v3electionpb/v3election.proto",
    "health/health.proto",
    "folkmootpb/folkmoot.proto",
];

/// Fields whose generated snake case is wrong, and their correct names. Only the Rust names change, because messages
/// contain field numbers, not names.
const RENAMED_FIELDS: [(&str, &str); 2] = [("peer_ur_ls", "peer_urls"), ("client_ur_ls", "client_urls")];

/// Name of the generated file with the encoded `google.protobuf.FileDescriptorSet`.
const DESCRIPTOR_FILE: &str = "descriptor.bin";

const STUBS_ONLY_WITH_GRPC: &str = "#[cfg(feature = \"grpc\")]";

fn main() -> ExitCode {
    let check = match env::args().skip(1).collect::<Vec<_>>().as_slice() {
        [] => false,
        [flag] if flag == "--check" => true,
        _ => {
            eprintln!("usage: folkmoot-proto-gen [--check]");
            return ExitCode::from(2);
        }
    };
    match run(check) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("folkmoot-proto-gen: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Writes the generated files, or only compares them if `check` is set. Returns whether the committed files are up to
/// date.
fn run(check: bool) -> Result<bool, Box<dyn Error>> {
    // Read at run time: several clones may share one build directory, and each must use its own files.
    let here =
        std::env::var_os("CARGO_MANIFEST_DIR").ok_or("to be run by 'cargo run -p folkmoot-proto-gen'")?;
    let proto_crate = Path::new(&here).parent().ok_or("the generator's folder has no parent")?;
    let committed_dir = proto_crate.join("src/gen");
    let wanted = generate(&proto_crate.join("proto"))?;
    if check {
        return Ok(report_differences(&wanted, &read_dir(&committed_dir)?));
    }
    fs::create_dir_all(&committed_dir)?;
    for stale in read_dir(&committed_dir)?.keys() {
        if !wanted.contains_key(stale) {
            fs::remove_file(committed_dir.join(stale))?;
        }
    }
    for (name, content) in &wanted {
        fs::write(committed_dir.join(name), content)?;
        println!("wrote {}", committed_dir.join(name).display());
    }
    Ok(true)
}

/// Returns the generated files by name: one Rust source for each protobuf package, and the descriptors.
fn generate(proto_root: &Path) -> Result<BTreeMap<String, Vec<u8>>, Box<dyn Error>> {
    let scratch = Scratch::new()?;
    let mut descriptors = protox::compile(PROTO_FILES, [proto_root])?;
    tonic_prost_build::configure()
        .out_dir(&scratch.0)
        .bytes(".")
        .client_mod_attribute(".", STUBS_ONLY_WITH_GRPC)
        .server_mod_attribute(".", STUBS_ONLY_WITH_GRPC)
        .compile_fds(descriptors.clone())?;
    let mut files = read_dir(&scratch.0)?;
    for content in files.values_mut() {
        let mut text = String::from_utf8(std::mem::take(content))?;
        for (from, to) in RENAMED_FIELDS {
            text = text.replace(from, to);
        }
        *content = text.into_bytes();
    }
    for file in &mut descriptors.file {
        // Comments and positions, which only the Rust sources need.
        file.source_code_info = None;
    }
    files.insert(DESCRIPTOR_FILE.into(), descriptors.encode_to_vec());
    Ok(files)
}

fn report_differences(wanted: &BTreeMap<String, Vec<u8>>, committed: &BTreeMap<String, Vec<u8>>) -> bool {
    let mut same = true;
    for (name, content) in wanted {
        if committed.get(name) != Some(content) {
            eprintln!("proto/src/gen/{name} is not what the .proto files say");
            same = false;
        }
    }
    for name in committed.keys() {
        if !wanted.contains_key(name) {
            eprintln!("proto/src/gen/{name} belongs to no .proto file");
            same = false;
        }
    }
    if !same {
        eprintln!("run: cargo run -p folkmoot-proto-gen");
    }
    same
}

fn read_dir(dir: &Path) -> Result<BTreeMap<String, Vec<u8>>, Box<dyn Error>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        files.insert(name, fs::read(entry.path())?);
    }
    Ok(files)
}

/// A temporary folder for the output of the generator, removed when dropped.
struct Scratch(PathBuf);

impl Scratch {
    fn new() -> Result<Scratch, Box<dyn Error>> {
        let dir = env::temp_dir().join(format!("folkmoot-proto-gen-{}", process::id()));
        fs::create_dir(&dir)?;
        Ok(Scratch(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A folder that remains in the temporary directory does no harm.
        let _ = fs::remove_dir_all(&self.0);
    }
}
