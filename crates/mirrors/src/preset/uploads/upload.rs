//! [`Upload`]: what a client states about the archive that it uploads.
use std::collections::BTreeSet;
use std::ops::Range;

use data_encoding::HEXLOWER;
use md5::{Digest as _, Md5};

use super::archive::{SeekRead, for_each_chunk};
use super::error::{ArchiveFault, PackageError};
use crate::digest::{Digest, Hasher};
use crate::kinds::npm::upload::tarball::clean_version;
use crate::kinds::pypi::upload::distribution::is_same_version;
use crate::package::describe::describe_package;
use crate::record::{ArtifactRecord, RecordKind};

/// What a client states about the archive that it uploads.
#[derive(Debug)]
pub struct Upload {
    /// The place of the archive in a Python upload's body, or in the output of an npm upload.
    pub archive: Range<u64>,
    pub(crate) kind: RecordKind,
    pub(crate) file_name: String,
    pub(crate) names: BTreeSet<String>,
    pub(crate) version: Option<String>,
    pub(crate) digests: Vec<Digest>,
    pub(crate) md5: Option<String>,
    /// The dist-tags of npm. If there are any, they replace those of the tarball.
    pub(crate) tags: BTreeSet<String>,
}

impl Upload {
    pub(crate) fn new(kind: RecordKind) -> Self {
        Self {
            archive: 0..0,
            kind,
            file_name: String::new(),
            names: BTreeSet::new(),
            version: None,
            digests: Vec::new(),
            md5: None,
            tags: BTreeSet::new(),
        }
    }

    /// Describes the uploaded `archive` as an own version, if it is what the client has stated.
    pub fn describe(self, archive: &mut dyn SeekRead) -> Result<ArtifactRecord, PackageError> {
        let mut package = describe_package(&self.file_name, archive)?;
        self.check_name(&package)
            .and_then(|()| self.check_digests(&package, archive))
            .map_err(|fault| fault.of(&self.file_name))?;
        if !self.tags.is_empty() {
            package.tags = self.tags;
        }
        Ok(package)
    }

    fn check_name(&self, package: &ArtifactRecord) -> Result<(), ArchiveFault> {
        let version = self.version.as_ref().unwrap_or(&package.version);
        let has_version = if self.kind == RecordKind::Npm {
            clean_version(version).is_some_and(|version| version.to_string() == package.version)
        } else {
            is_same_version(version, &package.version)
        };
        let other_name =
            self.names.iter().find(|name| !name.eq_ignore_ascii_case(&package.repository));
        if self.kind == package.kind && has_version && other_name.is_none() {
            return Ok(());
        }
        let name = other_name.unwrap_or(&package.repository);
        let stated = format!("{}:{name}@{version}", self.kind.name());
        Err(ArchiveFault::other_package(&package.name(), &stated))
    }

    fn check_digests(
        &self,
        package: &ArtifactRecord,
        archive: &mut dyn SeekRead,
    ) -> Result<(), ArchiveFault> {
        let is_known = |digest: &&Digest| package.files.iter().any(|file| file.digest == **digest);
        let unchecked = self.digests.iter().filter(|digest| !is_known(digest));
        let mut hashers: Vec<_> = unchecked.filter_map(|digest| digest.hasher(None)).collect();
        let mut md5 = self.md5.as_ref().map(|_| Md5::new());
        if hashers.is_empty() && md5.is_none() {
            return Ok(());
        }
        for_each_chunk(archive, &mut |chunk| {
            for hasher in &mut hashers {
                hasher.update(chunk);
            }
            if let Some(md5) = &mut md5 {
                md5.update(chunk);
            }
        })?;
        let md5 = md5.map(|md5| HEXLOWER.encode(&md5.finalize()));
        if hashers.iter().all(Hasher::matches) && md5 == self.md5 {
            Ok(())
        } else {
            Err(ArchiveFault::NotAsStated("digest"))
        }
    }
}
