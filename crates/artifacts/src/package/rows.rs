//! [`FoundRows`]: the rows that the stored indexes of many packages have for some versions.
//!
//! Only the indexes that clients get without a login of their own are read, because all readers of a version see its record.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Read};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use futures_util::TryStreamExt as _;
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::{AddRows, PlainFiles};
use straightway_proxy::transfer::{
    HolderCall, HolderClient, TransferError, TransferMirror, TransferStream,
};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use crate::stored::Artifact;
use crate::stored::reader::StoredReader;

/// The paths of the stored shared indexes, by the root of their mirrors.
pub(crate) type SharedIndexes = HashMap<Option<String>, Vec<String>>;

/// The result of one search in each mirror, by its name.
#[derive(Default)]
pub(crate) struct FoundRows(HashMap<Arc<str>, AddRows>);

/// A stored body for a thread that may block.
struct BlockingBody {
    runtime: Handle,
    chunks: TransferStream<'static>,
    chunk: Bytes,
    unread_bytes: u64,
}

impl FoundRows {
    /// Searches `indexes` for the files of those `artifacts` that are plain files. Each index is read once for all of them.
    pub(crate) async fn search(
        reader: &StoredReader,
        artifacts: &[&Artifact],
        indexes: SharedIndexes,
    ) -> Result<Self, TransferError> {
        let mut by_mirror = BTreeMap::new();
        for artifact in artifacts {
            let Some(kind) = artifact.name.kind.family().plain_files() else { continue };
            let entry =
                by_mirror.entry(artifact.route.name()).or_insert((kind, artifact, Vec::new()));
            entry.2.extend(artifact.files.iter().map(|file| file.path.clone()));
        }
        let mut found = HashMap::new();
        for (mirror, (kind, artifact, file_paths)) in by_mirror {
            let (site, _) = reader.begin_record(artifact)?;
            let holders = reader.new_holders();
            let index_paths = indexes.get(&artifact.route.root()).cloned().unwrap_or_default();
            let [files, indexes] = [file_paths, index_paths].map(by_path_at_origin);
            let runtime = Handle::current();
            let search = move || {
                let mut open = |path: &str| {
                    let path = indexes.get(path).or_else(|| files.get(path))?;
                    let body = runtime.block_on(BlockingBody::open(&holders, &site, path))?;
                    Some(Box::new(body) as Box<dyn Read>)
                };
                let [paths, stored]: [BTreeSet<_>; 2] =
                    [&files, &indexes].map(|paths| paths.keys().cloned().collect());
                kind.find_rows(&paths, &stored, &mut open)
            };
            let rows = spawn_blocking(search).await.map_err(|_| TransferError::Interrupted)?;
            found.insert(mirror.clone(), rows);
        }
        Ok(Self(found))
    }

    /// Adds the rows of its files to a record of `artifact`.
    pub(crate) fn add_to(&self, artifact: &Artifact, record: &mut ArtifactRecord) {
        if let Some(add_rows) = self.0.get(artifact.route.name()) {
            add_rows(record);
        }
    }
}

/// Warns of the files that an offline node will not list.
pub(crate) fn unlisted_warning<'a>(
    records: impl IntoIterator<Item = &'a ArtifactRecord>,
) -> Option<String> {
    let mut unlisted = records.into_iter().filter(|record| {
        record.kind.family().plain_files().is_some_and(PlainFiles::has_rows)
            && record.files.iter().any(|file| file.rows.is_empty())
    });
    let first = unlisted.next()?;
    let note = first.kind.family().plain_files()?.unlisted_note();
    let note = note.map_or_default(|note| format!(". {note}"));
    let first = first.name();
    let others = match unlisted.count() {
        0 => String::new(),
        count => format!(", like {count} more,"),
    };
    Some(format!(
        "{first}{others} is in no stored index of its service, so an offline node serves it only by its URL; if the service lists it, warm its lock again with --keep in a few minutes{note}"
    ))
}

/// Maps each of the `paths` without the part that selects a host to the whole one.
fn by_path_at_origin(paths: Vec<String>) -> BTreeMap<String, String> {
    let with_key = |path: String| {
        let on_other_host = path.strip_prefix("-/").and_then(|rest| rest.split_once('/'));
        (on_other_host.map_or(&*path, |(_, rest)| rest).to_owned(), path)
    };
    paths.into_iter().map(with_key).collect()
}

impl BlockingBody {
    async fn open(holders: &HolderClient, site: &TransferMirror, path: &str) -> Option<Self> {
        for request in site.anonymous_requests(path, None) {
            match holders.ask(&request, HolderCall::Read).await {
                Ok(Some((unread_bytes, chunks))) => {
                    let runtime = Handle::current();
                    return Some(Self { runtime, chunks, chunk: Bytes::new(), unread_bytes });
                }
                Ok(None) => {}
                Err(error) => tracing::warn!(path, %error, "a stored index cannot be read"),
            }
        }
        None
    }
}

impl Read for BlockingBody {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && self.unread_bytes > 0 {
            let chunk = self.runtime.block_on(self.chunks.try_next()).map_err(io::Error::other)?;
            self.chunk = chunk.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.unread_bytes = self.unread_bytes.saturating_sub(self.chunk.len() as u64);
        }
        let len = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..len]);
        Ok(len)
    }
}
