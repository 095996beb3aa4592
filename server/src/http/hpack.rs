//! The part of HPACK (RFC 7541) needed to find `:authority` among the fields of a request.
//!
//! A field block can be parsed without the dynamic table, because every field states its length; only the content of
//! indexed fields stays unknown. No state is kept between blocks. Numbers and strings that exceed the block, and
//! invalid Huffman code, yield `None`.

use std::ops::Range;

/// Index of `:authority` in the static table.
const AUTHORITY_INDEX: usize = 1;
/// In the first byte of a string: the flag for Huffman code, and the bits in which the length starts.
const HUFFMAN_FLAG: u8 = 0x80;
const LENGTH_PREFIX_BITS: u32 = 7;
/// A length prefix with this value is continued in the following bytes.
const LENGTH_PREFIX_MAX: u8 = (1 << LENGTH_PREFIX_BITS) - 1;
/// In the following bytes of an integer: the flag that another byte follows.
const CONTINUES_FLAG: usize = 0x80;
/// Length of the shortest Huffman code.
const CODE_BITS_MIN: usize = 5;

/// Finds the first `:authority` with a literal value. Returns the position of the value, including its length prefix,
/// and the decoded value. Returns `None` if there is no such field or the block is malformed.
pub(super) fn find_authority(block: &[u8]) -> Option<(Range<usize>, Vec<u8>)> {
    let mut reader = FieldReader { block, at: 0 };
    loop {
        // Field representations of RFC 7541, section 6.
        let (prefix_bits, has_value) = match *block.get(reader.at)? {
            // An indexed field.
            0x80.. => (7, false),
            // A literal field that enters the dynamic table.
            0x40..=0x7f => (6, true),
            // A new size of the dynamic table.
            0x20..=0x3f => (5, false),
            // A literal field that stays out of the dynamic table.
            _ => (4, true),
        };
        let index = reader.integer(prefix_bits)?;
        if !has_value {
            continue;
        }

        let is_authority = match index {
            // Index 0 means that the name follows as a string.
            0 => reader.string()?.decoded()? == b":authority",
            _ => index == AUTHORITY_INDEX,
        };
        let start = reader.at;
        let value = reader.string()?;
        if is_authority {
            return Some((start..reader.at, value.decoded()?));
        }
    }
}

/// Reads the parts of HPACK fields. Every method returns `None` if the block ends too early.
struct FieldReader<'a> {
    block: &'a [u8],
    at: usize,
}

impl<'a> FieldReader<'a> {
    /// Reads an integer that starts in the low bits of a byte (RFC 7541, section 5.1).
    fn integer(&mut self, prefix_bits: u32) -> Option<usize> {
        let mask = (1 << prefix_bits) - 1;
        let mut value = usize::from(self.byte()?) & mask;
        // A prefix of all ones means that more bytes follow, with seven bits each.
        if value < mask {
            return Some(value);
        }

        // Three more bytes can encode any length that fits into a frame.
        for shift in [0, 7, 14] {
            let byte = usize::from(self.byte()?);
            value += (byte & !CONTINUES_FLAG) << shift;
            if byte & CONTINUES_FLAG == 0 {
                return Some(value);
            }
        }
        None
    }

    /// Reads a length-prefixed string (RFC 7541, section 5.2).
    fn string(&mut self) -> Option<FieldString<'a>> {
        let huffman = self.block.get(self.at)? & HUFFMAN_FLAG != 0;
        let length = self.integer(LENGTH_PREFIX_BITS)?;
        let bytes = self.block.get(self.at..)?.get(..length)?;
        self.at += length;
        Some(FieldString { huffman, bytes })
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.block.get(self.at)?;
        self.at += 1;
        Some(byte)
    }
}

/// An encoded string in a field block.
struct FieldString<'a> {
    huffman: bool,
    bytes: &'a [u8],
}

impl FieldString<'_> {
    /// Returns the decoded string; `None` if its Huffman code is invalid.
    fn decoded(&self) -> Option<Vec<u8>> {
        if self.huffman { huffman_decoded(self.bytes) } else { Some(self.bytes.to_vec()) }
    }
}

/// Appends a length-prefixed string without Huffman code.
pub(super) fn put_string(block: &mut Vec<u8>, text: &[u8]) {
    match text.len().checked_sub(usize::from(LENGTH_PREFIX_MAX)) {
        None => block.push(text.len() as u8),
        Some(rest) => {
            block.push(LENGTH_PREFIX_MAX);
            // The rest of an HPACK integer has the form of a protobuf varint.
            prost::encoding::encode_varint(rest as u64, block);
        }
    }
    block.extend_from_slice(text);
}

/// HPACK's Huffman table (RFC 7541, appendix B), as pairs of a code length in bits and the symbols with that length.
/// The code is canonical: each code is the previous one plus one, shifted left when the length grows. The final 30-bit
/// code, all ones, is EOS and is not listed.
const HUFFMAN: [(u32, &[u8]); 21] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\x00$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\\\xc3\xd0"),
    (20, b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2"),
    (21, b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6"),
    (
        22,
        b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4\xc6\xe4\xe8\
          \xe9",
    ),
    (
        23,
        b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\xb4\xb6\xb7\xbc\
          \xbf\xc5\xe7\xef",
    ),
    (24, b"\x09\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed"),
    (25, b"\xc7\xcf\xea\xeb"),
    (26, b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff"),
    (27, b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe"),
    (
        28,
        b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c\x1d\x1e\
          \x1f\x7f\xdc\xf9",
    ),
    (30, b"\x0a\x0d\x16"),
];

/// Decodes HPACK's Huffman code; `None` if the input has an invalid code or invalid padding.
fn huffman_decoded(coded: &[u8]) -> Option<Vec<u8>> {
    let end = coded.len() * 8;
    let mut decoded = Vec::with_capacity(end / CODE_BITS_MIN);
    let mut at = 0;

    loop {
        let next = next_32_bits(coded, at);
        match huffman_symbol(next) {
            Some((bits, symbol)) if at + bits <= end => {
                decoded.push(symbol);
                at += bits;
            }
            _ => {
                // The padding is less than eight bits, all ones.
                let is_padding = end - at < 8 && next == u32::MAX;
                return is_padding.then_some(decoded);
            }
        }
    }
}

/// Returns the 32 bits from `at` on, padded with ones.
fn next_32_bits(coded: &[u8], at: usize) -> u32 {
    let first = at / 8;
    let bytes: [u8; 5] = std::array::from_fn(|offset| coded.get(first + offset).copied().unwrap_or(0xff));
    let high = u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
    let all_40_bits = u64::from(high) << 8 | u64::from(bytes[4]);

    let bits_before = at % 8;
    (all_40_bits >> (8 - bits_before)) as u32
}

/// Decodes the symbol at the start of `bits`. Returns its code length and the decoded byte; `None` for EOS.
fn huffman_symbol(bits: u32) -> Option<(usize, u8)> {
    // The code is canonical: the codes of one length are consecutive numbers, from `first_code` on. The next length
    // begins at the following number, with zeros appended. The shortest length is tried first.
    let mut first_code = 0;
    let mut previous_length = 0;
    for (length, symbols) in HUFFMAN {
        first_code <<= length - previous_length;
        let code = bits >> (32 - length);
        let offset = (code - first_code) as usize;
        if let Some(symbol) = symbols.get(offset) {
            return Some((length as usize, *symbol));
        }

        first_code += symbols.len() as u32;
        previous_length = length;
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Encodes a string in Huffman code, with its length prefix.
    pub fn huffman(text: &[u8]) -> Vec<u8> {
        let mut bits = String::new();
        for byte in text {
            let mut code = 0;
            let mut code_length = 0;
            'search: for (length, symbols) in HUFFMAN {
                code <<= length - code_length;
                code_length = length;
                for symbol in symbols {
                    if symbol == byte {
                        break 'search;
                    }
                    code += 1;
                }
            }
            bits += &format!("{code:0width$b}", width = code_length as usize);
        }
        bits += &"1".repeat(bits.len().wrapping_neg() % 8);
        let digits = bits.as_bytes().chunks(8).map(|octet| std::str::from_utf8(octet).expect("digits"));
        let coded: Vec<u8> =
            digits.map(|octet| u8::from_str_radix(octet, 2).expect("eight digits")).collect();
        let mut written = Vec::new();
        put_string(&mut written, &coded);
        written[0] |= 0x80;
        written
    }

    #[test]
    fn huffman_code_is_read_as_in_the_rfcs_examples() {
        let read =
            |coded: &[u8]| huffman_decoded(coded).map(|text| String::from_utf8_lossy(&text).into_owned());
        let name = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(read(name).as_deref(), Some("www.example.com"));
        let date =
            b"\xd0\x7a\xbe\x94\x10\x54\xd4\x44\xa8\x20\x05\x95\x04\x0b\x81\x66\xe0\x82\xa6\x2d\x1b\xff";
        assert_eq!(read(date).as_deref(), Some("Mon, 21 Oct 2013 20:13:21 GMT"));
        assert_eq!(read(b"\xff\xff\xff\xfc"), None, "EOS does not decode to a byte");
        assert_eq!(read(b"\x00"), None, "padding must be all ones");
    }

    #[test]
    fn the_huffman_table_is_complete_except_for_eos() {
        let mut bytes: Vec<u8> = HUFFMAN.iter().flat_map(|(_, symbols)| symbols.iter().copied()).collect();
        let used: u64 = HUFFMAN.iter().map(|(length, symbols)| (symbols.len() as u64) << (30 - length)).sum();
        assert_eq!(used, (1 << 30) - 1);
        bytes.sort_unstable();
        assert!(bytes.iter().copied().eq(0..=u8::MAX));
    }

    proptest! {
        #[test]
        fn huffman_strings_round_trip(text in prop::collection::vec(any::<u8>(), 0..30)) {
            prop_assert_eq!(huffman_decoded(&huffman(&text)[1..]), Some(text));
        }

        #[test]
        fn arbitrary_header_blocks_never_panic(block in prop::collection::vec(any::<u8>(), 0..300)) {
            if let Some((range, _)) = find_authority(&block) {
                prop_assert!(range.end <= block.len());
            }
        }
    }
}
