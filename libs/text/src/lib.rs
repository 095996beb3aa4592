//! Users' text on its way in and out. Each text file is read here, each word of a suggested command is quoted here, and
//! credentials are masked here.

mod input;
mod output;
mod redact;

pub use input::{decode, decode_lossy, read, read_bytes, read_file};
pub use output::{for_terminal, is_invisible, shell_word};
pub use redact::{check_addresses, redact, redact_key, redact_settings};
