//! Checks this machine's clock against those of the members, before a recipe stores a time that others obey (J-8).

use std::collections::BTreeMap;

use folkmoot_proto::folkmootpb as pb;

use crate::client::Client;
use crate::clock::{self, ClockCheck, SKEW_MAX_MS};
use crate::error::Result;
use crate::outage::is_outage;

/// Members that it takes to outvote this machine's clock.
const MEMBERS_WANTED: usize = 2;
/// Requests go to the members in turn, but other calls take turns too, and the store may have only one.
const REQUESTS_MAX: usize = 6;
/// No clock shows a later time, in the year 6429. The bound keeps sums of times from overflowing.
const TIME_MAX_MS: i64 = 1 << 47;

impl Client {
    /// Returns the time in milliseconds since 1970, as corrected by the last check. Sends no request.
    pub(crate) fn corrected_now_ms(&self) -> i64 {
        let check = self.process_state().ok().and_then(|state| *state.clock_check.lock());
        check.map_or_else(clock::now_ms, ClockCheck::now_ms)
    }

    /// Notes a time that has passed according to a stored record. It breaks the tie with a lone member in later checks.
    pub(crate) fn witness_time(&self, passed_ms: i64) {
        // A record from the future says nothing in favor of this machine's clock.
        if passed_ms <= clock::now_ms() + SKEW_MAX_MS
            && let Ok(state) = self.process_state()
        {
            let mut witnessed_ms = state.witnessed_ms.lock();
            *witnessed_ms = passed_ms.max(*witnessed_ms);
        }
    }

    /// As [`Client::corrected_now_ms`], after a new check if one is due. `key` is any key that the user may read.
    ///
    /// # Errors
    /// Only in an outage, if the store refuses the user, and if the client is closed.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn checked_now_ms(&self, key: &[u8]) -> Result<i64> {
        let state = self.process_state()?;
        let last = *state.clock_check.lock();
        if let Some(last) = last.filter(|last| last.is_current()) {
            return Ok(last.now_ms());
        }

        let check = Box::pin(self.check_clock(key)).await?;
        let previous = state.clock_check.lock().replace(check);
        let was_wrong = previous.is_some_and(|previous| previous.offset_ms != 0);
        let is_wrong = check.offset_ms != 0;
        if is_wrong && !was_wrong {
            let text = "clock differs from the store's, using the store's time until you fix one of them";
            tracing::warn!(ahead_ms = check.offset_ms.saturating_neg(), "{text}");
        } else if was_wrong && !is_wrong {
            tracing::warn!("using this machine's clock again");
        }
        Ok(check.now_ms())
    }

    async fn check_clock(&self, key: &[u8]) -> Result<ClockCheck> {
        let own = ClockCheck::start();
        // No key has a version at the first revision, so the response carries only the time.
        let request = pb::VersionsRequest { key: self.keys().key(key), max_revision: 1, limit: 1 };

        let mut offsets = BTreeMap::new();
        for _ in 0..REQUESTS_MAX {
            let sent_ms = own.steady_ms();
            let response = match self.versions_page(request.clone()).await {
                Ok(response) if (1..TIME_MAX_MS).contains(&response.now_ms) => response,
                Err(error) if is_outage(&error) || error.is_refusal() => return Err(error),
                // etcd doesn't tell its time.
                _ => return Ok(own),
            };

            // The member has read its clock at some point during the call.
            let own_ms = response.now_ms.clamp(sent_ms, own.steady_ms());
            let offset_ms = response.now_ms.saturating_sub(own_ms);
            if offset_ms.abs() <= SKEW_MAX_MS {
                return Ok(own);
            }
            offsets.insert(response.header.map(|header| header.member_id), offset_ms);
            if offsets.len() == MEMBERS_WANTED {
                break;
            }
        }

        let is_tie = offsets.len() < MEMBERS_WANTED;
        let corrected = own.corrected_by(median_offset(offsets.into_values()));
        let witnessed_ms = *self.process_state()?.witnessed_ms.lock();
        let is_member_behind = corrected.now_ms() + SKEW_MAX_MS < witnessed_ms;
        Ok(if is_tie && is_member_behind { own } else { corrected })
    }
}

/// Returns the median among this machine's clock and those of the members, as an offset from the former. Of two clocks
/// the earlier one wins, because a late tick can still run, while an early one can't be taken back.
fn median_offset(members: impl Iterator<Item = i64>) -> i64 {
    let mut offsets: Vec<_> = members.chain([0]).collect();
    offsets.sort_unstable();
    offsets[(offsets.len() - 1) / 2]
}
