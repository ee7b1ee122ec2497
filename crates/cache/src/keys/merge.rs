//! Merges the key index's sorted runs and memtables into one sorted sequence without duplicates.
use std::io;
use std::sync::Arc;

use super::blobs::BlobStore;
use super::cursor::RunCursor;
use super::fresh::{Memtable, MemtableCursor};
use super::run::SortedRun;

/// A read error, with the sorted run (on-disk table of keys) in which it occurred.
#[derive(Debug)]
pub(super) struct UnreadableRun {
    pub(super) run: Arc<SortedRun>,
    pub(super) error: io::Error,
}

enum Source<'a> {
    Run(RunCursor<'a>),
    Memtable(MemtableCursor),
}

impl Source<'_> {
    fn name(&self) -> Option<&[u8]> {
        match self {
            Self::Run(cursor) => cursor.name(),
            Self::Memtable(cursor) => cursor.name(),
        }
    }

    fn advance(&mut self) -> Result<(), UnreadableRun> {
        match self {
            Self::Run(cursor) => {
                cursor.advance().map_err(|error| UnreadableRun { run: cursor.run().clone(), error })
            }
            Self::Memtable(cursor) => {
                cursor.advance();
                Ok(())
            }
        }
    }
}

/// A cursor that merges on-disk and in-memory key index entries in sorted order, without duplicates.
pub(super) struct MergeCursor<'a> {
    sources: Vec<Source<'a>>,
}

impl<'a> MergeCursor<'a> {
    /// Creates a cursor over the on-disk `runs` and the `memtables`, positioned at the first entry `>= from`.
    pub(super) fn new(
        blobs: &'a dyn BlobStore,
        runs: &[Arc<SortedRun>],
        memtables: Vec<Arc<Memtable>>,
        from: &[u8],
    ) -> Result<Self, UnreadableRun> {
        let mut sources = Vec::with_capacity(runs.len() + memtables.len());
        for run in runs {
            let cursor = RunCursor::new(blobs, run.clone(), from)
                .map_err(|error| UnreadableRun { run: run.clone(), error })?;
            sources.push(Source::Run(cursor));
        }
        let memtables = memtables
            .into_iter()
            .map(|memtables| Source::Memtable(MemtableCursor::new(memtables, from)));
        sources.extend(memtables);
        sources.retain(|source| source.name().is_some());
        Ok(Self { sources })
    }

    /// Copies the next key index entry into `name`. Returns `false` if no entries are left.
    pub(super) fn next(&mut self, name: &mut Vec<u8>) -> Result<bool, UnreadableRun> {
        // Use a linear search for the smallest entry. With about ten sources, this is as fast as keeping them sorted.
        let Some(smallest) = self.sources.iter().filter_map(Source::name).min() else {
            return Ok(false);
        };
        name.clear();
        name.extend_from_slice(smallest);
        for source in &mut self.sources {
            if source.name() == Some(name.as_slice()) {
                source.advance()?;
            }
        }
        Ok(true)
    }
}
