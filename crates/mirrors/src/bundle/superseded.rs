//! [`SupersededFiles`]: the files of own packages that had other bytes in the earlier bundles of an update.
use std::collections::{BTreeMap, BTreeSet};

use super::earlier::EarlierFile;
use crate::digest::Digest;
use crate::record::{ArtifactRecord, RecordedFile};

/// The name of a version, the path of its mirror, and the path of one of its files.
type FilePlace = (String, Option<String>, String);

/// The earlier digests of the files that the exporting site has removed and published again. An import may replace only these bytes.
#[derive(Debug, Default)]
pub struct SupersededFiles(BTreeMap<FilePlace, BTreeSet<String>>);

impl SupersededFiles {
    /// Compares the own packages among `artifacts` with the files of earlier bundles.
    pub(super) fn find<'a>(
        artifacts: &[ArtifactRecord],
        earlier_files: impl IntoIterator<Item = &'a EarlierFile>,
    ) -> Self {
        let mut blobs = BTreeMap::new();
        for package in artifacts.iter().filter(|it| it.is_own && it.kind.family().is_package()) {
            let files = package.files.iter();
            blobs.extend(files.filter_map(|it| Some((place_in(package, it), it.blob.as_ref()?))));
        }
        let mut digests = BTreeMap::<_, BTreeSet<_>>::new();
        for file in earlier_files {
            let place = place_of(file);
            if blobs.get(&place).is_some_and(|blob| **blob != file.blob) {
                digests.entry(place).or_default().insert(file.digest.clone());
            }
        }
        Self(digests)
    }

    /// Whether an earlier bundle had the bytes of `digest` where the update has `file` of `package`.
    pub fn had(&self, package: &ArtifactRecord, file: &RecordedFile, digest: &Digest) -> bool {
        self.0.get(&place_in(package, file)).is_some_and(|it| it.contains(&digest.to_string()))
    }

    pub(super) fn contains(&self, file: &EarlierFile) -> bool {
        self.0.get(&place_of(file)).is_some_and(|digests| digests.contains(&file.digest))
    }

    /// Whether `file` of `package` takes the place of other bytes.
    pub(super) fn is_successor(&self, package: &ArtifactRecord, file: &RecordedFile) -> bool {
        self.0.contains_key(&place_in(package, file))
    }
}

fn place_in(package: &ArtifactRecord, file: &RecordedFile) -> FilePlace {
    (package.name(), package.mirror.clone(), package.link_of(file))
}

fn place_of(file: &EarlierFile) -> FilePlace {
    (file.artifact.clone(), file.mirror.clone(), file.path.clone())
}
