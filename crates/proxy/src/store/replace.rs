//! Reads and atomically replaces small files in the node's data folder.
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

use serde::de::DeserializeOwned;

/// Reads a JSON file, or returns the default value if that fails. Unless the file is absent, logs a warning that names the `consequence`.
pub(super) async fn read_json_or_default<T: DeserializeOwned + Default>(
    path: &Path,
    consequence: &str,
) -> T {
    let bytes = tokio::fs::read(path).await;
    let parsed: io::Result<T> =
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other));
    parsed.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(path = %path.display(), %error, "a file is unreadable or damaged, so {consequence}; check its permissions, or restore or delete it");
        }
        T::default()
    })
}

/// Replaces a file durably. A crash leaves the old one or the new one.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_file_with(path, |file| file.write_all(bytes))
}

/// Likewise with what `write` produces, which need not be in memory at once.
pub(crate) fn replace_file_with(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<&File>) -> io::Result<()>,
) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let temp_path = path.with_extension("new");
    let mut options = File::options();
    // Make the file private, because it may contain cache keys with URL signatures.
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.write(true).create(true).truncate(true).open(&temp_path)?;
    let mut writer = BufWriter::new(&file);
    write(&mut writer)?;
    writer.flush()?;
    file.sync_all()?;
    std::fs::rename(&temp_path, &path)?;
    // Sync the folder's parent too, because the folder itself may have just been created.
    path.ancestors().skip(1).take(2).try_for_each(|folder| File::open(folder)?.sync_all())
}
