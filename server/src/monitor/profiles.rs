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
use crate::os::resident_bytes;
use crate::wire::{ResponseBody, plain_text};

/// Samples per second of CPU time.
const FREQUENCY: u16 = 100;
/// Maximum duration of a CPU profile, in seconds.
const SECONDS_MAX: u64 = 3600;

const INDEX: &str = "\
/debug/pprof/profile?seconds=30  processor time by thread and function
/debug/pprof/heap                resident memory by part of the server
";

/// Answers a request for the profile with this name. An empty name lists the profiles.
pub async fn respond(node: &NodeHandle, name: &str, query: &str) -> Response<ResponseBody> {
    let profile = match name {
        "" => return plain_text(StatusCode::OK, INDEX.into()),
        "profile" => {
            let given = query.split('&').find_map(|part| part.strip_prefix("seconds=")).unwrap_or("30");
            let Ok(seconds @ 1..=SECONDS_MAX) = given.parse() else {
                let text = format!("seconds must be a number from 1 to {SECONDS_MAX}: seconds={given}\n");
                return plain_text(StatusCode::BAD_REQUEST, text);
            };
            match processor_time(Duration::from_secs(seconds)).await {
                Ok(profile) => profile,
                Err(error) => {
                    let text =
                        format!("cannot profile the process, another profile may be running: {error}\n");
                    return plain_text(StatusCode::INTERNAL_SERVER_ERROR, text);
                }
            }
        }
        "heap" => {
            let node = node.clone();
            in_background(WorkLength::Short, move || memory(&node)).await
        }
        _ => return plain_text(StatusCode::NOT_FOUND, format!("Unknown profile\n{INDEX}")),
    };
    let mut response = Response::new(ResponseBody::Plain(profile.into()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    response
}

async fn processor_time(duration: Duration) -> pprof::Result<Vec<u8>> {
    // Unwinding from a signal handler can deadlock inside these libraries, so samples in them are left out.
    let sampler = pprof::ProfilerGuardBuilder::default()
        .frequency(FREQUENCY.into())
        .blocklist(&["libc", "libgcc", "pthread", "vdso"]);
    let guard = in_background(WorkLength::Long, || sampler.build()).await?;
    let start = process_time();
    tokio::time::sleep(duration).await;
    let used = process_time().saturating_sub(start);
    in_background(WorkLength::Long, move || {
        let mut profile = Profile::new("cpu", "nanoseconds");
        for (stack, count) in guard.report().build()?.data {
            let functions = stack.frames.iter().flatten().map(pprof::Symbol::name);
            let nanos = count.unsigned_abs() as u64 * 1_000_000_000 / u64::from(FREQUENCY);
            profile.add(functions.chain([format!("thread {}", stack.thread_name)]), nanos);
        }
        profile.add_rest("system calls and C library", used.as_nanos() as u64);
        Ok(profile.finish(duration))
    })
    .await
}

fn process_time() -> Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

fn memory(node: &NodeHandle) -> Vec<u8> {
    let mut profile = Profile::new("inuse_space", "bytes");
    for (part, bytes) in View::of(node).memory_parts() {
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
/// Number of string table entries that precede the function names: the empty string, the sample type and its unit.
const FIRST_STRINGS: u64 = 3;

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
        string::encode_repeated(
            STRING_TABLE,
            &["", sample_type, unit].map(String::from),
            &mut profile.encoded,
        );
        bytes::encode(SAMPLE_TYPE, &message_of(&[1, 2]), &mut profile.encoded);
        profile
    }

    /// Adds a sample. Its stack begins with the innermost function.
    fn add(&mut self, stack: impl IntoIterator<Item = String>, value: u64) {
        let locations: Vec<u64> = stack.into_iter().map(|name| self.location(name)).collect();
        let mut sample = Vec::new();
        uint64::encode_packed(1, &locations, &mut sample);
        uint64::encode(2, &value, &mut sample);
        bytes::encode(SAMPLE, &sample, &mut self.encoded);
        self.total += value;
    }

    /// Adds a sample for the part of `total` that the other samples do not explain.
    fn add_rest(&mut self, name: &str, total: u64) {
        self.add([name.to_owned()], total.saturating_sub(self.total));
    }

    fn location(&mut self, function: String) -> u64 {
        const LINE: u32 = 4;
        let id = FIRST_STRINGS + self.ids.len() as u64;
        *self.ids.entry(function).or_insert_with_key(|name| {
            string::encode(STRING_TABLE, name, &mut self.encoded);
            bytes::encode(FUNCTION, &message_of(&[id, id]), &mut self.encoded);
            let mut location = message_of(&[id]);
            bytes::encode(LINE, &message_of(&[id]), &mut location);
            bytes::encode(LOCATION, &location, &mut self.encoded);
            id
        })
    }

    fn finish(mut self, duration: Duration) -> Vec<u8> {
        uint64::encode(DURATION_NANOS, &(duration.as_nanos() as u64), &mut self.encoded);
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(&self.encoded).and_then(|()| gzip.finish()).expect("writing to memory succeeds")
    }
}

/// Encodes a message that has these numbers in its fields 1, 2, and so on.
fn message_of(numbers: &[u64]) -> Vec<u8> {
    let mut message = Vec::new();
    (1..).zip(numbers).for_each(|(field, number)| uint64::encode(field, number, &mut message));
    message
}
