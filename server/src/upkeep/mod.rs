//! Periodic tasks of a member.

mod compactor;
mod corruption;
mod disk;
mod leader_monitor;
mod logins;
mod quota;
mod reclaim;
mod repair;
mod scrub;
mod space_alarm;
mod token_use;

pub use compactor::compact_from_time_to_time;
pub use corruption::{check_for_corruption, hash_all, hash_kv};
pub use disk::{fullest_disk, watch_the_disk};
pub use leader_monitor::watch_for_a_leader;
pub use logins::{UPDATES_PER_COMMAND, maintain_logins};
pub use quota::{state_memory_percent, watch_the_quota};
pub use reclaim::{compact_near_quota, defragment};
pub use repair::repair;
pub use scrub::scrub;
pub use space_alarm::{clear_space_alarms, raise_space_alarm};
pub use token_use::{delete_token_use, list_tokens, record_token_uses, watch_token_expiries};
