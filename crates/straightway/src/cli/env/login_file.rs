//! Saves a [`LoginFile`], which refers to a variable for the token.
use std::io::{self, Write as _};
use std::path::PathBuf;

use data_encoding::HEXLOWER;
use straightway_mirrors::{LoginFile, Sha256};
use tempfile::NamedTempFile;

/// Saves `login` in the user's cache directory. The file is named after its content, so that shells can use different nodes at once.
pub(super) fn save(login: &LoginFile) -> io::Result<PathBuf> {
    let line = format!("{}=${{{}}}", login.key, login.token_variable);
    let folder_in = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let cache = folder_in("XDG_CACHE_HOME").or_else(|| Some(folder_in("HOME")?.join(".cache")));
    let folder = cache.ok_or_else(|| io::Error::other("HOME is not set"))?.join("straightway");
    let name = HEXLOWER.encode(&Sha256::digest(line.as_bytes())[..8]);
    let path = folder.join(name).with_extension(login.extension);
    let write = || {
        std::fs::create_dir_all(&folder)?;
        // A running client must not find the file empty.
        let mut file = NamedTempFile::new_in(&folder)?;
        writeln!(file, "{line}")?;
        file.persist(&path)?;
        io::Result::Ok(())
    };
    write().map_err(|error| {
        let folder = folder.display();
        io::Error::other(format!("{folder}: {error}; set XDG_CACHE_HOME to a writable directory"))
    })?;
    Ok(path)
}
