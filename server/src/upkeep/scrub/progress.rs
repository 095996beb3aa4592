//! Estimates how far a pass has come.
//!
//! Nearly all of a pass goes into reading the key versions twice: by key, and then by revision. The position among the
//! live keys measures the first half. The second half takes about as many slices as the first one did.

use folkmoot_core::scrub::Part;

const HALF_PERCENT: f64 = 50.0;
/// A pass that outlasts the estimate stays here.
const PERCENT_MAX: u32 = 99;
/// The log gets a line at each multiple of this.
const LOG_STEP_PERCENT: u32 = 10;
/// A pass with fewer slices ends within seconds, and logs only its result.
const LOGGED_SLICES_MIN: u64 = 100;

/// The progress of a pass. It is saved with the position, and never goes back.
#[derive(prost::Message)]
pub(super) struct Progress {
    #[prost(uint32, tag = "1")]
    pub percent: u32,
    #[prost(uint64, tag = "2")]
    version_slices: u64,
    #[prost(uint64, tag = "3")]
    history_slices: u64,
}

impl Progress {
    /// Counts a finished slice. `share_of_keys` returns the share of the live keys before it, from 0 to 1.
    pub fn advance(&mut self, part: Part, share_of_keys: impl FnOnce() -> f64) {
        let halves = match part {
            Part::Access | Part::Leases => return,
            Part::Versions => {
                self.version_slices += 1;
                share_of_keys()
            }
            Part::History => {
                self.history_slices += 1;
                1.0 + self.history_slices as f64 / self.version_slices.max(1) as f64
            }
        };
        let estimate = (halves * HALF_PERCENT) as u32;
        let percent = estimate.max(self.percent).min(PERCENT_MAX);

        let is_next_step = percent / LOG_STEP_PERCENT > self.percent / LOG_STEP_PERCENT;
        if is_next_step && self.version_slices + self.history_slices >= LOGGED_SLICES_MIN {
            tracing::info!(percent, "scrub in progress");
        }
        self.percent = percent;
    }
}
