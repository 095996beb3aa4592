//! Keeps a member from going back to the secrets of an outdated cluster file, which may have leaked.

use folkmoot_storage::{DataDir, RecordFile};

use crate::config::{Config, ConfigError};
use crate::member::StartError;

/// Begins the record, and names its format. The checksum follows.
const FORMAT: &str = "1:";

/// Records the secrets of this start, unless they neither are nor replace those of the last one.
pub fn advance(config: &Config, dir: &DataDir) -> Result<(), StartError> {
    let Some(file) = &config.cluster_file else { return Ok(()) };
    let record = dir.read_record(RecordFile::ClusterSecrets).unwrap_or_default();
    let known = str::from_utf8(&record).ok().and_then(|text| text.strip_prefix(FORMAT));
    if let Some(Err(reason)) = known.map(|known| file.listing.check_follows(known)) {
        return Err(ConfigError(format!(
            "{reason}; use the file of this member's last start; to give that one up, keep it for its backup keys, and \
             delete {}; path={}",
            config.data_dir.join("member/cluster-secrets").display(),
            file.path.display()
        ))
        .into());
    }

    let checksum = file.listing.checksum();
    // A member with a full disk must still start.
    if known != Some(checksum)
        && let Err(error) =
            dir.write_record(RecordFile::ClusterSecrets, format!("{FORMAT}{checksum}").as_bytes())
    {
        tracing::warn!(%error, "cannot record the cluster file's secrets, so the next start may accept an outdated file");
    }
    Ok(())
}
