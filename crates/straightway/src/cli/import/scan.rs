//! [`FolderScan`]: finds and hashes the files of a folder before any is sent, and leaves out the bad ones. It does blocking I/O.
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::thread;

use parking_lot::Mutex;
use straightway_artifacts::bundle::{Blake3, Blake3Hasher, SealKey};
use straightway_mirrors::bundle::{LayoutWriter, MAX_BUNDLE_FILES, MAX_DOCUMENT_BYTES};
use straightway_mirrors::record::{ArtifactRecord, RecordedFile, encoded_path, is_safe_path};
use straightway_mirrors::{Algorithm, Digest, Hasher};

use super::source::{BundleSource, READ_BYTES, SourceError, read_error_for, read_up_to};
use crate::cli::output::{TransferBar, escape_controls};
use crate::client::Progress as _;

/// Maximum length of a percent-encoded file name. The name becomes part of a cache key, which is limited to 2 KiB.
const MAX_ENCODED_BYTES: usize = 1536;
/// Maximum number of files that are hashed at once, which bounds memory and seeks.
const MAX_THREADS: usize = 8;

/// A file that the folder scan has found but not yet hashed.
pub(super) struct FoundFile {
    /// The file's name within its model.
    pub(super) name: String,
    pub(super) path: PathBuf,
    /// The digest that the file must have, if one is known.
    pub(super) expected_digest: Option<Digest>,
}

/// The state of the scan that finds and hashes the files of one folder.
pub(super) struct FolderScan {
    bar: TransferBar,
    entry_count: usize,
    /// The results of [`Self::hash_all`], by the path of each found file.
    hashed_files: HashMap<PathBuf, Result<RecordedFile, String>>,
    /// The BLAKE3 of each blob that is long enough for a seal.
    blob_hashes: BTreeMap<String, Blake3>,
    /// The local path of each blob, keyed by the blob's digest.
    blob_paths: BTreeMap<String, PathBuf>,
    report: ScanReport,
}

/// The problems that the scan of a folder reports to the operator.
#[derive(Default)]
pub(super) struct ScanReport {
    /// The files omitted from the import, each with the reason.
    pub(super) omitted_files: BTreeMap<String, String>,
    /// Problems that do not fail the import.
    pub(super) warnings: Vec<String>,
}

impl FolderScan {
    pub(super) fn new(bar: TransferBar) -> Self {
        Self {
            bar,
            entry_count: 0,
            hashed_files: HashMap::new(),
            blob_hashes: BTreeMap::new(),
            blob_paths: BTreeMap::new(),
            report: ScanReport::default(),
        }
    }

    pub(super) fn finish(self) -> ScanReport {
        self.bar.finish();
        self.report
    }

    pub(super) fn warn(&mut self, warnings: impl IntoIterator<Item = String>) {
        self.report.warnings.extend(warnings);
    }

    pub(super) fn has_no_omissions(&self) -> bool {
        self.report.omitted_files.is_empty()
    }

    pub(super) fn report_omitted(&mut self, path: &Path, reason: impl Display) {
        let path = path.display().to_string();
        let warning = escape_controls(&format!("{path} is left out: {reason}"));
        if self.report.omitted_files.insert(path, reason.to_string()).is_none() {
            self.bar.suspend(|| eprintln!("warning: {warning}"));
        }
    }

    /// Recursively lists the files in `root`, sorted by name, skipping the paths for which `is_ignored` is true. Follows symbolic links to
    /// files, but not to folders.
    pub(super) fn list(
        &mut self,
        root: &Path,
        mut is_ignored: impl FnMut(&Path) -> bool,
    ) -> Result<Vec<FoundFile>, SourceError> {
        let mut files = Vec::new();
        let mut pending_folders = vec![(root.to_owned(), String::new())];
        while let Some((folder, prefix)) = pending_folders.pop() {
            for path in self.readable_children(&folder) {
                self.entry_count += 1;
                if self.entry_count > MAX_BUNDLE_FILES {
                    return Err(SourceError::TooManyFiles(root.to_owned()));
                }
                let name = format!("{prefix}{}", name_of(&path));
                let is_usable =
                    is_safe_path(&name) && encoded_path(&name).len() <= MAX_ENCODED_BYTES;
                match fs::metadata(&path) {
                    _ if is_ignored(&path) => {}
                    _ if !is_usable => {
                        self.report_omitted(&path, "clients cannot ask for this name; rename it");
                    }
                    Ok(metadata) if metadata.is_file() => {
                        files.push(FoundFile { name, path, expected_digest: None });
                    }
                    Ok(metadata) if !metadata.is_dir() => {
                        self.report_omitted(&path, "it is a device, a pipe or a socket");
                    }
                    Ok(_) if path.is_symlink() => {
                        self.report_omitted(
                            &path,
                            "it is a link to a folder; copy that folder here",
                        );
                    }
                    Ok(_) => pending_folders.push((path, name + "/")),
                    Err(error) => self.report_omitted(&path, error),
                }
            }
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(files)
    }

    /// Lists the entries of `folder`. If the folder is unreadable, reports it as omitted from the import and returns an empty list.
    pub(super) fn readable_children(&mut self, folder: &Path) -> Vec<PathBuf> {
        children(folder).inspect_err(|error| self.report_omitted(folder, error)).unwrap_or_default()
    }

    /// Hashes several `files` at once. A file that several snapshots link to is read only once.
    pub(super) fn hash_all<'a>(&mut self, files: impl Iterator<Item = &'a FoundFile>) {
        let mut links = BTreeMap::<_, Vec<_>>::new();
        for file in files {
            let target = file.path.canonicalize().unwrap_or_else(|_| file.path.clone());
            // Begin with the longest files, so that the threads end at about the same time.
            let len = Reverse(len_of(&target).unwrap_or_default());
            let digest = file.expected_digest.as_ref().map(Digest::hex);
            links.entry((len, target.into_os_string(), digest)).or_default().push(file);
        }
        self.bar.total(links.keys().map(|(Reverse(len), ..)| *len).fold(0, u64::saturating_add));
        let queue = Mutex::new(links.into_values());
        let next_links = || queue.lock().next();
        let hashed_files = Mutex::new(&mut self.hashed_files);
        let blob_hashes = Mutex::new(&mut self.blob_hashes);
        on_all_cores(|| {
            while let Some(links) = next_links() {
                let outcome = hash(links[0], &self.bar).map_err(|error| error.to_string());
                if let Ok((RecordedFile { blob: Some(hex), .. }, Some(blake3))) = &outcome {
                    blob_hashes.lock().insert(hex.clone(), *blake3);
                }
                let outcome = outcome.map(|(file, _)| file);
                hashed_files
                    .lock()
                    .extend(links.iter().map(|link| (link.path.clone(), outcome.clone())));
            }
        });
    }

    /// Returns those of `files` that [`Self::hash_all`] has found valid. The others are reported as omitted.
    pub(super) fn take_sound(&mut self, files: &[FoundFile]) -> Vec<RecordedFile> {
        let mut sound_files = Vec::new();
        for FoundFile { name, path, .. } in files {
            match self
                .hashed_files
                .remove(path)
                .unwrap_or_else(|| Err("it was not hashed".to_owned()))
            {
                Ok(file) => {
                    self.blob_paths.extend(file.blob.clone().map(|hex| (hex, path.clone())));
                    sound_files.push(RecordedFile { name: name.clone(), ..file });
                }
                Err(reason) => self.report_omitted(path, reason),
            }
        }
        sound_files
    }

    /// Builds a bundle from `models`, skipping any model that has no successfully hashed file.
    pub(super) fn build_bundle(
        &mut self,
        folder: &Path,
        models: Vec<ArtifactRecord>,
    ) -> Result<BundleSource, SourceError> {
        if self.blob_paths.is_empty() {
            return Err(SourceError::NoFiles(folder.to_owned()));
        }
        let mut layout = LayoutWriter::default();
        for model in
            models.into_iter().filter(|model| model.files.iter().any(|file| file.blob.is_some()))
        {
            layout.add_artifact(model)?;
        }
        Ok(BundleSource::Folder(
            layout.finish()?,
            std::mem::take(&mut self.blob_paths),
            std::mem::take(&mut self.blob_hashes),
        ))
    }
}

/// Runs `work` on this thread and on one more for each further core, as far as the system grants them.
fn on_all_cores(work: impl Fn() + Sync) {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 1..cores.min(MAX_THREADS) {
            drop(thread::Builder::new().spawn_scoped(scope, &work));
        }
        work();
    });
}

/// Computes all hashes of a file from one read, so that they are of the same bytes even if it changes.
fn hash(
    FoundFile { name, path, expected_digest }: &FoundFile,
    bar: &TransferBar,
) -> io::Result<(RecordedFile, Option<Blake3>)> {
    let len_and_mtime =
        || fs::metadata(path).map(|metadata| (metadata.len(), metadata.modified().ok()));
    let (len, modified) = len_and_mtime()?;
    let other_digest =
        expected_digest.clone().filter(|digest| digest.algorithm() != Algorithm::Sha256);
    let algorithms = [Digest::zero(Algorithm::Sha256)].into_iter().chain(other_digest);
    let mut hashers: Vec<_> =
        algorithms.filter_map(|algorithm| algorithm.hasher(Some(len))).collect();
    let mut blake3 = (len >= SealKey::MIN_BLOB_BYTES).then(Blake3Hasher::new);
    let mut file = File::open(path)?.take(len);
    loop {
        let chunk = read_up_to(&mut file, READ_BYTES)?;
        if chunk.is_empty() {
            break;
        }
        for hasher in &mut hashers {
            hasher.update(&chunk);
        }
        if let Some(blake3) = &mut blake3 {
            blake3.update(&chunk);
        }
        bar.advance(chunk.len() as u64);
    }
    if file.limit() > 0 || len_and_mtime()? != (len, modified) {
        return Err(io::Error::other("it has changed while it was read"));
    }
    let digest = match (expected_digest, hashers.last().map(Hasher::actual)) {
        (Some(expected), _) if !expected.is_verifiable() => Some(expected.clone()),
        (Some(expected), actual) => actual.filter(|actual| actual == expected),
        (None, actual) => actual,
    };
    let mismatch_error = || io::Error::other("it does not have its digest; download it again");
    let blob = hashers.first().map(|sha256| sha256.actual().hex());
    let file = RecordedFile::new(name.clone(), len, digest.ok_or_else(mismatch_error)?);
    Ok((RecordedFile { blob, ..file }, blake3.as_ref().map(Blake3Hasher::finalize)))
}

/// Lists the entries of `folder`. Stops at [`MAX_BUNDLE_FILES`] + 1, so that the caller can detect that there are too many. Returns an empty
/// list if `folder` is not a folder.
pub(super) fn children(folder: &Path) -> io::Result<Vec<PathBuf>> {
    if !folder.is_dir() {
        return Ok(Vec::new());
    }
    fs::read_dir(folder)?.take(MAX_BUNDLE_FILES + 1).map(|entry| Ok(entry?.path())).collect()
}

/// The last component of a path. Empty if it is not UTF-8.
pub(super) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The length of a file in bytes. `None` if there is no regular file at `path`.
pub(super) fn len_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().filter(fs::Metadata::is_file).map(|metadata| metadata.len())
}

/// Reads a small metadata file. Stops one byte past the size limit, so that an oversized file can be detected. Returns `None` if `path` is
/// not a regular file.
pub(super) fn read_document(path: &Path) -> Result<Option<Vec<u8>>, SourceError> {
    let read = |_| read_up_to(&mut File::open(path)?, MAX_DOCUMENT_BYTES + 1);
    len_of(path).map(read).transpose().map_err(read_error_for(path))
}
