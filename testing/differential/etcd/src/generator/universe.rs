//! The universe of a test script: the keys, values, leases and lock names that its random requests draw from.

use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

/// Names of locks and elections. No name starts with another name followed by a slash, because the keys of the two
/// locks would then share a prefix, and one lock could block the other.
pub const NAMES: &[&str] = &["lock", "locks", "vote"];

/// Lease ids, including negative ones and both ends of the range.
const LEASES: &[i64] = &[7, 8, -9, 0x1234_abcd, i64::MAX, i64::MIN];

/// Keys, leases and values that the requests of one script use.
pub struct Universe {
    keys: Vec<Bytes>,
    leases: Vec<i64>,
    values: u32,
    /// Whether ranges may end before they start.
    pub inverts_ranges: bool,
}

/// Returns the end of the range that contains all keys with this prefix.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

impl Universe {
    /// Creates six to ten keys: short ones, and longer ones that have those as a prefix. The alphabet includes 0x00 and
    /// 0xff.
    pub fn new(rng: &mut ChaCha8Rng) -> Universe {
        let alphabet = b"aab/\x00\xff";
        let mut keys: Vec<Bytes> = Vec::new();
        let count = rng.random_range(6..=10);
        while keys.len() < count {
            let mut key = Vec::new();
            if !keys.is_empty() && rng.random_bool(0.4) {
                key.extend_from_slice(&keys[rng.random_range(0..keys.len())]);
            }
            for _ in 0..rng.random_range(1..=2) {
                key.push(alphabet[rng.random_range(0..alphabet.len())]);
            }
            if !keys.iter().any(|known| known == &key) {
                keys.push(key.into());
            }
        }
        let start = rng.random_range(0..LEASES.len());
        let leases = (0..3).map(|i| LEASES[(start + i) % LEASES.len()]).collect();
        Universe { keys, leases, values: 0, inverts_ranges: true }
    }

    /// Returns one of the universe's keys, or occasionally an empty or unknown one.
    pub fn key(&mut self, rng: &mut ChaCha8Rng) -> Bytes {
        match rng.random_range(0..200) {
            0..2 => Bytes::new(),
            2..6 => Bytes::from(vec![rng.random::<u8>(), rng.random::<u8>()]),
            6..8 => Bytes::from_static(b"\0"),
            _ => self.keys[rng.random_range(0..self.keys.len())].clone(),
        }
    }

    /// Returns the end of a range that starts at `key`.
    pub fn range_end(&mut self, rng: &mut ChaCha8Rng, key: &Bytes) -> Bytes {
        let end: Bytes = match rng.random_range(0..20) {
            0..8 => Bytes::new(),
            8..11 => prefix_end(key),
            11..14 => Bytes::from_static(b"\0"),
            // About half of these ranges are inverted.
            14..18 => self.key(rng),
            18 => [key, &b"\0"[..]].concat().into(),
            _ => Bytes::from_static(b"\0\0"),
        };
        self.unless_inverted(key, end)
    }

    /// Returns `end`. If the range would be empty or inverted and `inverts_ranges` is off, returns an empty range end
    /// instead, which selects only `key`.
    pub fn unless_inverted(&self, key: &Bytes, end: Bytes) -> Bytes {
        let is_inverted = end != b"\0"[..] && end <= *key;
        if is_inverted && !self.inverts_ranges { Bytes::new() } else { end }
    }

    /// Returns the range of all keys.
    pub fn everything() -> (Bytes, Bytes) {
        (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"))
    }

    /// Returns a value: mostly a new one, sometimes an empty, repeated or long one.
    pub fn value(&mut self, rng: &mut ChaCha8Rng) -> Bytes {
        match rng.random_range(0..1000) {
            0..80 => Bytes::new(),
            80..280 => Bytes::from(format!("w{}", rng.random_range(0..4))),
            280..300 => Bytes::from(vec![rng.random::<u8>(); rng.random_range(200..5000)]),
            _ => {
                self.values += 1;
                Bytes::from(format!("v{}", self.values))
            }
        }
    }

    /// Returns one of the universe's lease ids. The lease need not exist on the server.
    pub fn lease(&mut self, rng: &mut ChaCha8Rng) -> i64 {
        self.leases[rng.random_range(0..self.leases.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::prefix_end;

    #[test]
    fn the_end_of_a_prefix_is_its_successor() {
        assert_eq!(prefix_end(b"a"), &b"b"[..]);
        assert_eq!(prefix_end(b"a\xff\xff"), &b"b"[..]);
        assert_eq!(prefix_end(b"\xff"), &b"\0"[..]);
    }
}
