//! The handshake messages in which the dialling and the accepting member identify themselves.

use bytes::BufMut;
use folkmoot_core::types::{ClusterId, MemberId};

use crate::codec::{Malformed, Reader};

/// Identity of the dialling member, and the member it wants to reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hello {
    pub cluster: ClusterId,
    pub from: MemberId,
    pub to: MemberId,
    /// Generation: grows with each start of the process on the same disk.
    pub generation: u64,
    /// Random id of the dialler's data directory. It changes if the directory is wiped.
    pub disk_id: u64,
    /// Random, so that no two connections derive the same salt for their frame checksums.
    pub nonce: u64,
}

impl Hello {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(48);
        for number in [self.cluster.0, self.from.0, self.to.0, self.generation, self.disk_id, self.nonce] {
            out.put_u64_le(number);
        }
        out
    }

    pub fn decode(body: &[u8]) -> Result<Self, Malformed> {
        let mut body = Reader::new(body);
        let hello = Self {
            cluster: ClusterId(body.u64("cluster")?),
            from: MemberId(body.u64("from")?),
            to: MemberId(body.u64("to")?),
            generation: body.u64("boot")?,
            disk_id: body.u64("disk id")?,
            nonce: body.u64("nonce")?,
        };
        body.end()?;
        Ok(hello)
    }
}

/// Identity of the acceptor, sent when it accepts the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Welcome {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub generation: u64,
    pub disk_id: u64,
    pub nonce: u64,
}

impl Welcome {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(40);
        for number in [self.cluster.0, self.member.0, self.generation, self.disk_id, self.nonce] {
            out.put_u64_le(number);
        }
        out
    }

    pub fn decode(body: &[u8]) -> Result<Self, Malformed> {
        let mut body = Reader::new(body);
        let welcome = Self {
            cluster: ClusterId(body.u64("cluster")?),
            member: MemberId(body.u64("member")?),
            generation: body.u64("boot")?,
            disk_id: body.u64("disk id")?,
            nonce: body.u64("nonce")?,
        };
        body.end()?;
        Ok(welcome)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn greetings_round_trip(n in proptest::array::uniform6(any::<u64>())) {
            let hello = Hello {
                cluster: ClusterId(n[0]),
                from: MemberId(n[1]),
                to: MemberId(n[2]),
                generation: n[3],
                disk_id: n[4],
                nonce: n[5],
            };
            prop_assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
            let welcome = Welcome {
                cluster: ClusterId(n[0]),
                member: MemberId(n[1]),
                generation: n[2],
                disk_id: n[3],
                nonce: n[4],
            };
            prop_assert_eq!(Welcome::decode(&welcome.encode()), Ok(welcome));
        }

        #[test]
        fn decoding_any_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            prop_assert_eq!(Hello::decode(&bytes).is_ok(), bytes.len() == 48);
            prop_assert_eq!(Welcome::decode(&bytes).is_ok(), bytes.len() == 40);
        }
    }
}
