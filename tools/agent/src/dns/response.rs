//! Writes a DNS response within a size limit (RFC 1035, section 4.1; RFC 6891 for EDNS).
//!
//! hickory's encoder is not used for records: it sets TC for omitted additional records, and can cut off the OPT record.

use std::net::IpAddr;

use hickory_proto::op::{Header, HeaderCounts, Metadata};
use hickory_proto::rr::RecordType;
use hickory_proto::serialize::binary::{BinEncodable as _, BinEncoder};

pub const HEADER_BYTES: usize = 12;
/// The limit of a response over UDP without EDNS.
pub const PAYLOAD_MIN: u16 = 512;
/// The largest response over UDP. HAProxy never retries over TCP, and needs this much for 100 instances.
pub const PAYLOAD_MAX: u16 = 8192;
/// A pointer to the name in the question.
pub const QUESTION_NAME: &[u8] = &[0xc0, HEADER_BYTES as u8];
/// In seconds. Kong ignores weights with a TTL of 0.
pub const TTL: u32 = 1;
const OPT_BYTES: usize = 11;
/// Type, class, TTL and length, between the name of a record and its data.
const RECORD_FIELDS_BYTES: usize = 10;
const CLASS_IN: u16 = 1;
const ROOT_NAME: &[u8] = &[0];
/// A pointer to a name has these two bits, and 14 bits of offset.
const POINTER_MARK: u16 = 0xc000;
const POINTER_OFFSET_MAX: usize = 0x3fff;

/// Records must be added in this order.
#[derive(Clone, Copy)]
pub enum Section {
    Answer,
    Authority,
    Additional,
}

pub struct Response {
    pub metadata: Metadata,
    counts: HeaderCounts,
    bytes: Vec<u8>,
    limit: usize,
    has_edns: bool,
}

/// Encodes a name without compression. Its labels must have 1 to 63 bytes.
pub fn encode_name(name: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(name.len() + 2);
    for label in name.split_terminator('.') {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    bytes
}

/// Returns the compressed form of the name at this offset; `None` if a pointer cannot reach it.
fn pointer_to(offset: usize) -> Option<[u8; 2]> {
    if offset > POINTER_OFFSET_MAX {
        return None;
    }
    Some((POINTER_MARK | offset as u16).to_be_bytes())
}

impl Response {
    /// Starts a response of at most `limit` bytes, which is at least 512. `question` is echoed as it is, and may be
    /// empty.
    pub fn new(request: &Metadata, question: &[u8], limit: u16, has_edns: bool) -> Self {
        let mut bytes = Vec::with_capacity(PAYLOAD_MIN.into());
        bytes.resize(HEADER_BYTES, 0);
        bytes.extend_from_slice(question);

        let counts = HeaderCounts { queries: u16::from(!question.is_empty()), ..HeaderCounts::default() };
        let reserved = if has_edns { OPT_BYTES } else { 0 };
        let limit = usize::from(limit) - reserved;
        Self { metadata: Metadata::response_from_request(request), counts, bytes, limit, has_edns }
    }

    pub fn has_answer(&self) -> bool {
        self.counts.answers > 0
    }

    /// Adds a record if it fits, and returns the offset of its data.
    pub fn add(&mut self, section: Section, name: &[u8], kind: RecordType, data: &[&[u8]]) -> Option<usize> {
        let length: usize = data.iter().map(|part| part.len()).sum();
        let offset = self.bytes.len() + name.len() + RECORD_FIELDS_BYTES;
        if offset + length > self.limit {
            return None;
        }

        self.write_head(name, kind, CLASS_IN, TTL, length as u16);
        for part in data {
            self.bytes.extend_from_slice(part);
        }
        match section {
            Section::Answer => self.counts.answers += 1,
            Section::Authority => self.counts.authorities += 1,
            Section::Additional => self.counts.additionals += 1,
        }
        Some(offset)
    }

    pub fn add_address(&mut self, section: Section, name: &[u8], ip: IpAddr) -> Option<usize> {
        match ip {
            IpAddr::V4(ip) => self.add(section, name, RecordType::A, &[&ip.octets()]),
            IpAddr::V6(ip) => self.add(section, name, RecordType::AAAA, &[&ip.octets()]),
        }
    }

    /// Adds the addresses of the names at these offsets: all of them or, if one does not fit, none.
    pub fn add_additionals(&mut self, addresses: &[(usize, IpAddr)]) {
        let before = self.bytes.len();
        for &(offset, ip) in addresses {
            let added = pointer_to(offset).and_then(|name| self.add_address(Section::Additional, &name, ip));
            if added.is_none() {
                self.bytes.truncate(before);
                self.counts.additionals = 0;
                return;
            }
        }
    }

    /// Writes the part of a record that precedes its data.
    fn write_head(&mut self, name: &[u8], kind: RecordType, class: u16, ttl: u32, length: u16) {
        for part in [
            name,
            &u16::from(kind).to_be_bytes(),
            &class.to_be_bytes(),
            &ttl.to_be_bytes(),
            &length.to_be_bytes(),
        ] {
            self.bytes.extend_from_slice(part);
        }
    }

    /// Adds the OPT record for EDNS, fills in the header, and returns the message.
    pub fn finish(mut self) -> Vec<u8> {
        if self.has_edns {
            // An OPT record has the payload size as its class, and the high bits of the response code in its TTL.
            let ttl = u32::from(self.metadata.response_code.high()) << 24;
            self.write_head(ROOT_NAME, RecordType::OPT, PAYLOAD_MAX, ttl, 0);
            self.counts.additionals += 1;
        }

        let header = Header { metadata: self.metadata, counts: self.counts };
        header.emit(&mut BinEncoder::new(&mut self.bytes)).expect("the room for the header is reserved");
        self.bytes
    }
}
