//! Replays the committed inputs: one file per target, one input per line, in base64.

use std::{fs, panic};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

#[test]
fn every_fuzz_target_passes_its_committed_inputs() {
    for (name, target) in folkmoot_fuzz::TARGETS {
        let path = format!("{}/inputs/{name}.b64", env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(&path).unwrap_or_default();
        assert!(!text.is_empty(), "no inputs, run scripts/fuzz --save {name}");
        for (number, line) in (1..).zip(text.lines()) {
            let input = STANDARD.decode(line).unwrap();
            assert!(panic::catch_unwind(|| target(&input)).is_ok(), "input failed: {path}:{number}");
        }
    }
}
