//! Users' text on its way in and out. Each text file and duration is read here, each word of a suggested command is
//! quoted here, and credentials are masked here.

mod duration;
mod input;
mod output;
mod redact;

pub use duration::parse_duration;
pub use input::{decode, decode_lossy, read, read_bytes, read_file};
pub use output::{for_terminal, is_invisible, shell_word};
pub use redact::{check_addresses, redact, redact_key, redact_settings};
