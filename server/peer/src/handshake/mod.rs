//! The handshake: each side sends one block in the format below. The connection then either carries frames or closes.
//!
//! ```text
//! magic "FKMP" | oldest version u16 | kind u8 | number of newer versions u8 | body length u32 |
//! crc32c of all this and the body | body
//! ```
//!
//! The first twelve bytes have the same meaning in all versions. The dialler offers the versions that it speaks, and
//! the acceptor answers in the newest one that both support. Without a common version, both report the mismatch.
//!
//! The dialler requests a connection for messages or for a snapshot. Any dialler, even a non-member, may instead
//! request the cluster's description or the acceptor's identity. The acceptor replies with a welcome, the requested
//! information, or a refusal with a reason.
//!
//! No I/O. Decoders accept any bytes without a panic.

mod block;
#[doc(hidden)]
mod hello;
mod info;
mod refusal;

pub use block::{Block, BlockError, Versions};
pub(crate) use block::{BlockKind, HANDSHAKE_BYTES_MAX, INFO_BYTES_MAX};
pub use hello::{Hello, Welcome};
pub use info::{BackupReport, ClusterInfo, MemberInfo, ProbeResponse};
pub use refusal::Refusal;
