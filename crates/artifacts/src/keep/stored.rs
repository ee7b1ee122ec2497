//! [`StoredStem`]: defines which parts of a kept file must be in the cache. Shared by commands, health checks and repair. It does no I/O.
use straightway_ledger::{File, FileParts, Text};
use straightway_proxy::Routes;
use straightway_proxy::keep::{Completeness, KeepablePath, StemSummary};

/// A cache key prefix under which part of a kept file is expected to be stored. A file has at most two such prefixes: one derived from its
/// URL, and one from its content digest.
#[derive(Clone, Copy)]
pub(super) struct StoredStem<'a> {
    pub(super) file: &'a File,
    pub(super) stem: &'a Text,
    /// Whether `stem` is the file's digest-based blob key, as opposed to its URL key.
    pub(super) is_blob: bool,
}

impl StoredStem<'_> {
    /// Returns which parts of the file (URL mapping, body) must be stored under this key prefix.
    pub(super) fn needed_parts(&self) -> FileParts {
        if self.is_blob {
            FileParts { body: true, ..FileParts::default() }
        } else {
            FileParts { blob: false, ..self.file.stored }
        }
    }

    pub(super) fn is_stored_in(&self, content: &StemSummary) -> bool {
        self.needed_parts().without(parts_under_key(content)).is_empty()
    }

    /// Returns what must be refetched if this entry is lost: the body, or only the bodiless entry that maps the URL to the body.
    pub(super) fn part_to_refetch(&self) -> Completeness {
        if self.needed_parts().body { Completeness::Body } else { Completeness::Name }
    }
}

/// Finds the route and path at which clients request `file`. Returns `None` if no route maps to the file's key any more.
pub(super) fn locate_file(routes: &Routes, file: &File) -> Option<KeepablePath> {
    let (host, path) = file.host_and_path();
    let locate = |host: &str, path: &str| {
        KeepablePath::new(routes, host, path)
            .filter(|keepable_path| keepable_path.stem() == *file.key)
    };
    // The route's path may have changed since the file was kept, so derive the current path from the cache key. One origin may lie below
    // another, so the longest one comes first.
    let at_closest_origin = || {
        let rests =
            routes.iter().filter_map(|route| Some((route, file.key.strip_prefix(&route.root()?)?)));
        let (route, rest) = rests.min_by_key(|(_, rest)| rest.len())?;
        locate(host, &format!("{}{rest}", route.settings.path))
    };
    locate(host, path).or_else(at_closest_origin).or_else(|| {
        let new_location = routes.resolve(&file.key, host)?;
        locate(&new_location.host, &new_location.target)
    })
}

/// Returns the key prefixes under which the ledger says that `file` was stored. There are at most two: one for its digest and one for its
/// URL. A prefix under which nothing was ever stored is omitted, so that it is not reported as lost.
pub(super) fn stored_stems(file: &File) -> impl Iterator<Item = StoredStem<'_>> {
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

/// Returns which parts of a file (URL mapping, body) are stored under its URL key, according to `content`.
pub(super) fn parts_under_key(content: &StemSummary) -> FileParts {
    FileParts {
        name: content.is_reachable_by_url(),
        body: content.part == Completeness::Body,
        blob: false,
    }
}
