//! Base64, the JSON form of keys and values. Uses vector instructions where the library has them.

use std::sync::LazyLock;

use base64::engine::{DecodePaddingMode, Engine as _, GeneralPurposeConfig};

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod engine {
    use base64::engine::GeneralPurposeConfig;
    pub use base64::engine::Simd as Engine;

    pub fn for_alphabets(config: GeneralPurposeConfig) -> [Engine; 2] {
        [Engine::standard(config), Engine::url_safe(config)]
    }
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
mod engine {
    use base64::alphabet::{STANDARD, URL_SAFE};
    pub use base64::engine::GeneralPurpose as Engine;
    use base64::engine::GeneralPurposeConfig;

    pub fn for_alphabets(config: GeneralPurposeConfig) -> [Engine; 2] {
        [Engine::new(&STANDARD, config), Engine::new(&URL_SAFE, config)]
    }
}

static PADDED: LazyLock<Engines> = LazyLock::new(|| Engines::new(DecodePaddingMode::RequireCanonical));
static UNPADDED: LazyLock<Engines> = LazyLock::new(|| Engines::new(DecodePaddingMode::RequireNone));

/// One engine for each alphabet.
struct Engines {
    standard: engine::Engine,
    url_safe: engine::Engine,
}

impl Engines {
    fn new(padding: DecodePaddingMode) -> Self {
        let config = GeneralPurposeConfig::new()
            .with_decode_allow_trailing_bits(true)
            .with_decode_padding_mode(padding);
        let [standard, url_safe] = engine::for_alphabets(config);
        Self { standard, url_safe }
    }
}

/// Appends `bytes` to `out`, in the standard alphabet and with padding.
pub fn encode(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    PADDED.standard.encode_slice(bytes, &mut out[start..]).expect("the buffer has the exact length");
}

/// Appends the decoded `text` to `out`; `None` if it is not base64. The text may use either alphabet.
pub fn decode(text: &str, is_padded: bool, out: &mut Vec<u8>) -> Option<()> {
    let is_url_safe = memchr::memchr2(b'-', b'_', text.as_bytes()).is_some();
    let engines = if is_padded { &PADDED } else { &UNPADDED };
    let engine = if is_url_safe { &engines.url_safe } else { &engines.standard };
    engine.decode_vec(text, out).ok()
}
