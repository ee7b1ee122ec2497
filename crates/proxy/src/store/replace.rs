//! Atomically replaces small files in the node's data folder.
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

/// Replaces a file durably. A crash leaves the old one or the new one.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let temp_path = path.with_extension("new");
    let mut options = File::options();
    // Make the file private, because it may contain cache keys with URL signatures.
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.write(true).create(true).truncate(true).open(&temp_path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&temp_path, &path)?;
    // Sync the folder's parent too, because the folder itself may have just been created.
    path.ancestors().skip(1).take(2).try_for_each(|folder| File::open(folder)?.sync_all())
}
