//! [`NoteFiles`]: a node's note of its ledger, in folders apart from the caches. All methods block.
//!
//! Several nodes may share a folder, so a note names its caches. A start takes the newest note that names one of its own, and so finds it
//! after disks were added, removed or reordered.
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf, absolute};

use serde::{Deserialize, Serialize};
use straightway_ledger::{LedgerId, Text, VersionVector};
use straightway_proxy::clock::now_ms;

const EXTENSION: &str = "ledger-note";

/// A state that the node's ledger has durably reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NotedLedger {
    pub(super) id: LedgerId,
    pub(super) position: VersionVector,
    pub(super) own_names: BTreeSet<Text>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct LedgerNote {
    /// Rises with each change, so that a folder that can no longer be written does not undo a confirmation.
    stamp: u64,
    caches: BTreeSet<String>,
    ledgers: Vec<NotedLedger>,
}

#[derive(Debug, Default)]
pub(super) struct NoteFiles {
    folders: Vec<NoteFolder>,
    note: LedgerNote,
}

#[derive(Debug)]
struct NoteFolder {
    path: PathBuf,
    /// The stamp of the last note that this process has written here.
    written_stamp: u64,
    has_failed: bool,
}

impl NoteFiles {
    /// Reads the newest note about any of `caches`.
    pub(super) fn read(folders: Vec<PathBuf>, caches: &[PathBuf]) -> Self {
        let caches = spellings(caches);
        let entries = folders.iter().flat_map(fs::read_dir).flatten().flatten();
        let note = entries
            .map(|entry| entry.path())
            .filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION))
            .filter_map(|path| read_note(&path))
            .filter(|note| !note.caches.is_disjoint(&caches))
            .max_by_key(|note| note.stamp);
        let folder = |path| NoteFolder { path, written_stamp: 0, has_failed: false };
        Self { folders: folders.into_iter().map(folder).collect(), note: note.unwrap_or_default() }
    }

    pub(super) fn ledgers(&self) -> &[NotedLedger] {
        &self.note.ledgers
    }

    /// Brings the note up to date in each folder. A node that has never had a ledger to note writes nothing.
    pub(super) fn write(&mut self, caches: &[PathBuf], ledgers: Vec<NotedLedger>) {
        if ledgers.is_empty() && self.note.caches.is_empty() {
            return;
        }
        let caches = spellings(caches);
        if ledgers != self.note.ledgers || !ledgers.is_empty() && caches != self.note.caches {
            let stamp = now_ms().max(self.note.stamp.saturating_add(1));
            self.note = LedgerNote { stamp, caches, ledgers };
        }
        let note = &self.note;
        for folder in self.folders.iter_mut().filter(|folder| folder.written_stamp != note.stamp) {
            let result = write_note(&folder.path, note);
            match &result {
                Ok(()) => folder.written_stamp = note.stamp,
                Err(_) if folder.has_failed => {}
                Err(error) => {
                    tracing::warn!(folder = %folder.path.display(), %error, "the note of the ledger cannot be written, so a start may not notice a missing or older cache; make the folder writable, or name another one with --data-dir or STATE_DIRECTORY");
                }
            }
            folder.has_failed = result.is_err();
        }
    }
}

/// Each path as it is given, because a link may lie on a disk that is not mounted, and with its folder resolved, because the next start
/// may spell it differently. A link to a device is not followed, because device names can change at each boot.
fn spellings(caches: &[PathBuf]) -> BTreeSet<String> {
    let resolve = |path: &Path| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    let paths = caches.iter().flat_map(absolute).flat_map(|path| [resolve(&path), Some(path)]);
    paths.flatten().map(|path| path.display().to_string()).collect()
}

fn read_note(path: &Path) -> Option<LedgerNote> {
    let note = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    note.inspect_err(|error| {
        tracing::warn!(path = %path.display(), %error, "a note of the ledger cannot be read, so a missing or older cache may go unnoticed; check the keeps, and delete the note");
    })
    .ok()
}

fn write_note(folder: &Path, note: &LedgerNote) -> io::Result<()> {
    // Higher folders are not created, because they may belong on a disk that is not mounted.
    if !folder.exists() {
        fs::create_dir(folder)
            .or_else(|error| if folder.exists() { Ok(()) } else { Err(error) })?;
    }
    let key = blake3::hash(&serde_json::to_vec(&note.caches)?).to_hex();
    let path = folder.join(format!("straightway-{}.{EXTENSION}", &key[..16]));
    let temp_path = path.with_extension("new");
    let mut file = File::create(&temp_path)?;
    file.write_all(&serde_json::to_vec(note)?)?;
    file.sync_data()?;
    fs::rename(temp_path, path)?;
    File::open(folder)?.sync_all()
}
