//! Damages the database of a stopped member, for the tests of the scrub.
//!
//! `lose_rows DATA_DIR TEXT FAMILY...` deletes each row of these families whose key or value contains the text.

use std::error::Error;
use std::path::Path;

use folkmoot_core::env::{Family, ScanStep, WriteBatch};
use folkmoot_storage::{DataDir, EngineOptions, engine};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [data_dir, text, families @ ..] = &arguments[..] else {
        return Err("usage: lose_rows DATA_DIR TEXT rev|idx|lease|sys...".into());
    };
    let dir = DataDir::open(Path::new(data_dir), None)?;
    let engine = engine::open(&dir.db_dir(), None, EngineOptions::default())?;

    let has_text = |bytes: &[u8]| bytes.utf8_chunks().any(|chunk| chunk.valid().contains(text));
    let mut batch = WriteBatch::new();
    for name in families {
        let family = Family::ALL.into_iter().find(|family| family.name() == name).ok_or("unknown family")?;
        engine.scan(family, &[], None, &mut |key, value| {
            if has_text(key) || has_text(value) {
                batch.delete(family, key);
            }
            ScanStep::Next
        })?;
    }
    if batch.is_empty() {
        return Err("no row contains the text".into());
    }

    engine.write(&batch)?;
    Ok(engine.flush()?)
}
