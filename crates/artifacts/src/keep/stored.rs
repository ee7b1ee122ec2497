//! [`StoredStem`]: what has to be stored of a kept file. Commands, health and repairs all judge by this. It does no I/O.
use straightway_ledger::{File, FileParts, Text};
use straightway_proxy::Routes;
use straightway_proxy::keep::{KeepablePath, StemContent, StoredPart};

/// One stem of a file, under which a command has seen a part of it stored.
#[derive(Clone, Copy)]
pub(super) struct StoredStem<'a> {
    pub(super) file: &'a File,
    pub(super) stem: &'a Text,
    /// Whether the stem is that of the file's blob, and not the file's key.
    pub(super) is_blob: bool,
}

impl StoredStem<'_> {
    /// The parts that have to lie under the stem.
    pub(super) fn needed(&self) -> FileParts {
        if self.is_blob {
            FileParts { body: true, ..FileParts::default() }
        } else {
            FileParts { blob: false, ..self.file.stored }
        }
    }

    pub(super) fn is_in(&self, content: &StemContent) -> bool {
        self.needed().without(parts_under_key(content)).is_empty()
    }

    /// The part of the response that a refetch has to bring back.
    pub(super) fn part(&self) -> StoredPart {
        if self.needed().body { StoredPart::Body } else { StoredPart::Name }
    }
}

/// Where clients ask for a file. `None`: no route leads to its key any more.
pub(super) fn place_of(routes: &Routes, file: &File) -> Option<KeepablePath> {
    let (host, path) = file.host_and_path();
    let at = |host, path| {
        KeepablePath::new(routes, host, path).filter(|place| place.stem() == *file.key)
    };
    at(host, path).or_else(|| {
        // The route may have another path by now.
        let moved = routes.resolve(&file.key, host)?;
        KeepablePath::new(routes, &moved.host, &moved.target)
            .filter(|place| place.stem() == *file.key)
    })
}

/// The stems of a file that can be lost.
pub(super) fn stored_parts(file: &File) -> impl Iterator<Item = StoredStem<'_>> {
    let blob = file.blob.as_ref().filter(|_| file.stored.blob).map(|stem| StoredStem {
        file,
        stem,
        is_blob: true,
    });
    let key = (file.stored.name || file.stored.body).then_some(StoredStem {
        file,
        stem: &file.key,
        is_blob: false,
    });
    blob.into_iter().chain(key)
}

/// The parts of a file that lie under its own key.
pub(super) fn parts_under_key(content: &StemContent) -> FileParts {
    FileParts { name: content.opens_path(), body: content.part == StoredPart::Body, blob: false }
}
