//! What `warm` fetches of a module's version, and the documents that a node writes about the versions that it has.
use std::io;

use super::checksum_database::is_database_path;
use super::hash::{hash_archive, hash_manifest};
use super::paths::{extension_of, file_name, file_path, folder_of, latest_path};
use super::preset::Go;
use super::resolve::{Unresolved, resolve};
use super::versions::{self, is_exact, is_pseudo, rank};
use crate::path::percent_decode;
use crate::preset::locks::package::LockedPackage;
use crate::preset::{
    FetchPlan, FetchStep, IndexInputs, PLAIN_TEXT, PlainFiles, PlannedFile, Preset, ReadDocuments,
    ReadSeek, SelectError, UpstreamLocation, WantedVersion, WrittenDocument, WrittenDocuments,
    WrittenIndex,
};
use crate::record::ArtifactRecord;

impl PlainFiles for Go {
    fn plan(
        &self,
        wanted: &WantedVersion<'_>,
        documents: &ReadDocuments,
    ) -> Result<FetchStep, SelectError> {
        let version = match resolve(wanted.name, documents) {
            Ok(version) => version,
            Err(Unresolved::Needs(path)) => return Ok(FetchStep::Read(path)),
            Err(Unresolved::Malformed(path)) => {
                return Err(SelectError::Unusable {
                    subject: wanted.name.to_string(),
                    reason: format!(
                        "has no exact version in {}{path}; check that the origin is a module proxy",
                        wanted.index
                    ),
                });
            }
        };
        let extensions = ["mod", "info"]
            .into_iter()
            .chain(wanted.locked.is_none_or(has_archive).then_some("zip"));
        let files = extensions.map(|extension| {
            let name = file_name(&version, extension);
            PlannedFile {
                path: file_path(&wanted.name.repository, &version, extension),
                hashes: wanted.locked.map_or_default(|lock| lock.lock_hashes_of(&name)),
                is_optional: wanted.locked.is_some_and(|lock| self.is_optional(lock, &name)),
            }
        });
        Ok(FetchStep::Fetch(FetchPlan { files: files.collect() }))
    }

    fn is_optional(&self, package: &LockedPackage, file: &str) -> bool {
        // A proxy that serves a module cache has only the `go.mod` of a version that no build uses.
        extension_of(file) == "info" && !has_archive(package)
    }

    fn hash_unpacked(&self, path: &str, file: &mut dyn ReadSeek) -> io::Result<String> {
        file.rewind()?;
        match extension_of(path) {
            "zip" => hash_archive(file),
            _ => hash_manifest(file),
        }
    }

    fn written_index(&self, path: &str) -> Option<WrittenIndex> {
        let module = self.subject(&UpstreamLocation::from_path(path, None))?.repository;
        let [list, latest] = document_paths(&module);
        let path = percent_decode(path);
        let folder = folder_of(&module).strip_suffix("v/")?.to_owned();
        (path == list || path == latest).then_some(WrittenIndex { folder, package: Some(module) })
    }

    fn write(&self, index: &WrittenIndex, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments> {
        let module = index.package.as_deref()?;
        // A client that took a version without an archive for the newest one could not build it.
        let usable: Vec<_> = inputs
            .records
            .iter()
            .filter(|record| is_exact(&record.version) && has_file(record, module, "zip"))
            .collect();
        usable.first()?;
        let mut tagged: Vec<_> =
            usable.iter().map(|record| &*record.version).filter(|it| !is_pseudo(it)).collect();
        tagged.sort_by_cached_key(|version| versions::parse(version));
        tagged.dedup();
        let body =
            tagged.into_iter().flat_map(|version| [version, "\n"]).collect::<String>().into();
        let [list_path, latest_path] = document_paths(module);
        let list = WrittenDocument::Bytes { content_type: PLAIN_TEXT, body };
        let mut documents = WrittenDocuments::from([(list_path, list)]);
        let described = usable.into_iter().filter(|record| has_file(record, module, "info"));
        if let Some(latest) = described.max_by_key(|record| rank(&record.version)) {
            let info = WrittenDocument::File(file_path(module, &latest.version, "info"));
            documents.insert(latest_path, info);
        }
        Some(documents)
    }

    fn is_absent_offline(&self, path: &str) -> bool {
        // After a 404, `go` would dial the database itself.
        !is_database_path(&UpstreamLocation::from_path(path, None).path)
    }
}

fn has_archive(package: &LockedPackage) -> bool {
    package.files.keys().any(|name| extension_of(name) == "zip")
}

/// The decoded paths of the module's list and of its latest version.
fn document_paths(module: &str) -> [String; 2] {
    [folder_of(module) + "list", latest_path(module)].map(|path| percent_decode(&path).into_owned())
}

/// Whether `record` has a file at the path for which `go` asks.
fn has_file(record: &ArtifactRecord, module: &str, extension: &str) -> bool {
    let path = file_path(module, &record.version, extension);
    record.files.iter().any(|file| percent_decode(&record.path_of(file)) == percent_decode(&path))
}
