//! Users' text on its way in and out. Each text file is read here, and each word of a suggested command is quoted here.

mod input;
mod output;

pub use input::{decode, decode_lossy, read, read_bytes, read_file};
pub use output::{for_terminal, is_invisible, shell_word};
