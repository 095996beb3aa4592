//! Profiles under `/debug/pprof/`, in the format that `go tool pprof` reads (`profile.proto` of
//! github.com/google/pprof).

use std::collections::HashMap;
use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderValue, Response, StatusCode, header};
use prost::encoding::{bytes, string, uint64};

use super::view::View;
use crate::limits::{WorkLength, in_background};
use crate::member::NodeHandle;
use crate::os::{cpu_time, resident_bytes};
use crate::wire::{ResponseBody, plain_text};

/// Samples per second of CPU time.
const FREQUENCY: u16 = 100;
const NANOS_PER_SAMPLE: u64 = 1_000_000_000 / FREQUENCY as u64;
/// Maximum duration of a CPU profile, in seconds.
const SECONDS_MAX: u64 = 3600;

const INDEX: &str = "\
/debug/pprof/profile?seconds=30  processor time by thread and function
/debug/pprof/heap                resident memory by part of the server
";

/// Answers a request for the profile with this name. An empty name lists the profiles.
pub async fn respond(node: &NodeHandle, name: &str, query: &str) -> Response<ResponseBody> {
    match name {
        "" => plain_text(StatusCode::OK, INDEX.into()),
        "profile" => respond_with_processor_time(query).await,
        "heap" => {
            let node = node.clone();
            response_of(in_background(WorkLength::Short, move || memory(&node)).await)
        }
        _ => plain_text(StatusCode::NOT_FOUND, format!("Unknown profile\n{INDEX}")),
    }
}

async fn respond_with_processor_time(query: &str) -> Response<ResponseBody> {
    let given = query.split('&').find_map(|part| part.strip_prefix("seconds=")).unwrap_or("30");
    let Ok(seconds @ 1..=SECONDS_MAX) = given.parse() else {
        let text = format!("seconds must be a number from 1 to {SECONDS_MAX}: seconds={given}\n");
        return plain_text(StatusCode::BAD_REQUEST, text);
    };

    match processor_time(Duration::from_secs(seconds)).await {
        Ok(profile) => response_of(profile),
        Err(error) => {
            let text = format!("cannot profile the process, another profile may be running: {error}\n");
            plain_text(StatusCode::INTERNAL_SERVER_ERROR, text)
        }
    }
}

fn response_of(profile: Vec<u8>) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::Plain(profile.into()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response
}

/// Samples the stacks of all threads for `duration`, and returns the encoded profile.
async fn processor_time(duration: Duration) -> pprof::Result<Vec<u8>> {
    // Unwinding from a signal handler can deadlock inside these libraries, so samples in them are left out.
    let sampler = pprof::ProfilerGuardBuilder::default()
        .frequency(FREQUENCY.into())
        .blocklist(&["libc", "libgcc", "pthread", "vdso"]);
    let guard = in_background(WorkLength::Long, || sampler.build()).await?;

    let start = cpu_time();
    tokio::time::sleep(duration).await;
    let used = cpu_time().saturating_sub(start);

    in_background(WorkLength::Long, move || {
        let mut profile = Profile::new("cpu", "nanoseconds");
        for (stack, count) in guard.report().build()?.data {
            let functions = stack.frames.iter().flatten().map(pprof::Symbol::name);
            let nanos = count.unsigned_abs() as u64 * NANOS_PER_SAMPLE;
            profile.add(functions.chain([format!("thread {}", stack.thread_name)]), nanos);
        }
        profile.add_rest("system calls and C library", used.as_nanos() as u64);
        Ok(profile.finish(duration))
    })
    .await
}

/// Returns an encoded profile of the resident memory, with one sample for each part of the server.
fn memory(node: &NodeHandle) -> Vec<u8> {
    let mut profile = Profile::new("inuse_space", "bytes");
    let has_names = false;
    for (part, bytes) in View::of(node, has_names).memory_parts() {
        profile.add([part.to_owned()], bytes);
    }
    profile.add_rest("other", resident_bytes());
    profile.finish(Duration::ZERO)
}

// Field numbers of the message `Profile`.
const SAMPLE_TYPE: u32 = 1;
const SAMPLE: u32 = 2;
const LOCATION: u32 = 4;
const FUNCTION: u32 = 5;
const STRING_TABLE: u32 = 6;
const DURATION_NANOS: u32 = 10;
// Field numbers of the messages `Sample` and `Location`.
const SAMPLE_LOCATION_ID: u32 = 1;
const SAMPLE_VALUE: u32 = 2;
const LOCATION_LINE: u32 = 4;

// The string table begins with the empty string, the sample type and its unit. The function names follow.
const SAMPLE_TYPE_STRING: u64 = 1;
const UNIT_STRING: u64 = 2;
const FIRST_FUNCTION_STRING: u64 = 3;

/// A profile that is being encoded.
#[derive(Default)]
struct Profile {
    encoded: Vec<u8>,
    /// Index of each function's name in the string table. The index also serves as the function's id and location id;
    /// each function has exactly one location.
    ids: HashMap<String, u64>,
    total: u64,
}

impl Profile {
    fn new(sample_type: &str, unit: &str) -> Self {
        let mut profile = Self::default();
        let strings = ["", sample_type, unit].map(String::from);
        string::encode_repeated(STRING_TABLE, &strings, &mut profile.encoded);
        bytes::encode(SAMPLE_TYPE, &message_of(&[SAMPLE_TYPE_STRING, UNIT_STRING]), &mut profile.encoded);
        profile
    }

    /// Adds a sample. Its stack begins with the innermost function.
    fn add(&mut self, stack: impl IntoIterator<Item = String>, value: u64) {
        let locations: Vec<u64> = stack.into_iter().map(|name| self.location(name)).collect();
        let mut sample = Vec::new();
        uint64::encode_packed(SAMPLE_LOCATION_ID, &locations, &mut sample);
        uint64::encode(SAMPLE_VALUE, &value, &mut sample);
        bytes::encode(SAMPLE, &sample, &mut self.encoded);
        self.total += value;
    }

    /// Adds a sample for the part of `total` that the other samples do not explain.
    fn add_rest(&mut self, name: &str, total: u64) {
        self.add([name.to_owned()], total.saturating_sub(self.total));
    }

    /// Returns the id of a function's location, and encodes both on first use.
    fn location(&mut self, function: String) -> u64 {
        if let Some(id) = self.ids.get(&function) {
            return *id;
        }

        let id = FIRST_FUNCTION_STRING + self.ids.len() as u64;
        string::encode(STRING_TABLE, &function, &mut self.encoded);
        // A function has an id and the index of its name. Its location has an id, and a line with the function's id.
        // One number serves as all of them.
        bytes::encode(FUNCTION, &message_of(&[id, id]), &mut self.encoded);

        let mut location = message_of(&[id]);
        bytes::encode(LOCATION_LINE, &message_of(&[id]), &mut location);
        bytes::encode(LOCATION, &location, &mut self.encoded);

        self.ids.insert(function, id);
        id
    }

    /// Adds the duration, and returns the profile compressed with gzip.
    fn finish(mut self, duration: Duration) -> Vec<u8> {
        uint64::encode(DURATION_NANOS, &(duration.as_nanos() as u64), &mut self.encoded);
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&self.encoded).and_then(|()| gzip.finish()).expect("writing to memory succeeds")
    }
}

/// Encodes a message that has these numbers in its fields 1, 2, and so on.
fn message_of(numbers: &[u64]) -> Vec<u8> {
    let mut message = Vec::new();
    for (field, number) in (1..).zip(numbers) {
        uint64::encode(field, number, &mut message);
    }
    message
}
