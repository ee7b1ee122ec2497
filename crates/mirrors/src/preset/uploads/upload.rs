//! [`Upload`]: what a client states about the archive that it uploads.
use std::collections::BTreeSet;
use std::ops::Range;

use data_encoding::HEXLOWER;
use md5::{Digest as _, Md5};

use super::archive::{SeekRead, for_each_chunk};
use super::error::{ArchiveFault, PackageError};
use crate::digest::{Digest, Hasher};
use crate::record::{ArtifactRecord, RecordKind};

/// What a client states about the archive that it uploads.
#[derive(Debug)]
pub struct Upload {
    /// The place of the archive in the [output](super::reader::UploadRequest::output) of the upload.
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

    /// Fails unless `package`, which describes `archive`, is what the client has stated.
    pub(crate) fn check(
        &self,
        package: &ArtifactRecord,
        archive: &mut dyn SeekRead,
    ) -> Result<(), PackageError> {
        self.check_name(package)
            .and_then(|()| self.check_digests(package, archive))
            .map_err(|fault| fault.of(&self.file_name))
    }

    fn check_name(&self, package: &ArtifactRecord) -> Result<(), ArchiveFault> {
        let version = self.version.as_ref().unwrap_or(&package.version);
        let uploads = self.kind.family().uploads();
        let has_version =
            uploads.is_some_and(|uploads| uploads.is_same_version(version, &package.version));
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
