//! Periodic tasks of a member.

mod compactor;
mod corruption;
mod disk;
mod leader_monitor;
mod quota;
mod reclaim;
mod scrub;
mod space_alarm;
mod token_use;

pub use compactor::compact_from_time_to_time;
pub use corruption::{check_for_corruption, hash_all, hash_kv};
pub use disk::watch_the_disk;
pub use leader_monitor::watch_for_a_leader;
pub use quota::{state_memory_percent, watch_the_quota};
pub use reclaim::{compact_near_quota, defragment};
pub use scrub::{refuse_recorded_damage, scrub};
pub use space_alarm::raise_space_alarm;
pub use token_use::{delete_token_use, last_token_use, record_token_uses};
