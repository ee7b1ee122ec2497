//! The requests with which npm, pnpm and Yarn publish a version, change its labels, search and log in.
mod account;
mod document;
mod labels;
mod search;
mod tarball;

use http::Method;

use self::account::NpmAccountRequest;
use self::search::NpmSearch;
use super::paths::{package_of, tarball_name};
use super::preset::Npm;
use crate::path::percent_decode;
use crate::preset::uploads::account::AccountRequest;
use crate::preset::uploads::archive::{ExtractedFiles, SeekRead, is_zip};
use crate::preset::uploads::error::{ArchiveFault, PackageError};
use crate::preset::uploads::reader::{
    ArchiveDescriber, LabelRead, PackageWrite, Submission, UploadReader, UploadRequest,
};
use crate::preset::uploads::search::PackageSearch;
use crate::preset::{Preset as _, UpstreamLocation};
use crate::record::ArtifactRecord;

/// Followed by a package, and by what the registry knows about it beside its document.
const PACKAGE_FOLDER: &str = "-/package/";

impl UploadReader for Npm {
    fn takes_forms(&self) -> bool {
        false
    }

    fn write_at(&self, method: &Method, path: &str, _query: Option<&str>) -> Option<PackageWrite> {
        if method.is_safe() {
            return None;
        }
        let path = path.trim_matches('/');
        let name = self.subject(&UpstreamLocation::from_path(path, None))?.repository;
        let path = percent_decode(path);
        let tag = after_tags_folder(&path).and_then(|rest| rest.strip_prefix('/'));
        Some(match (method, tag.map(str::to_owned)) {
            (&Method::PUT | &Method::POST, Some(tag)) => PackageWrite::SetTag(name, tag),
            (&Method::DELETE, Some(tag)) => PackageWrite::RemoveTag(name, tag),
            (&Method::PUT, None) if path == name => PackageWrite::Upload(name),
            _ => PackageWrite::Change(name),
        })
    }

    fn label_read_at(&self, path: &str, query: Option<&str>) -> Option<LabelRead> {
        let path = percent_decode(path.trim_matches('/'));
        if after_tags_folder(&path) == Some("") {
            let name = package_of(path.strip_prefix(PACKAGE_FOLDER)?).to_owned();
            return Some(LabelRead { name, answer: labels::tag_list });
        }
        (query == Some("write=true") && package_of(&path) == path)
            .then(|| LabelRead { name: path.into_owned(), answer: labels::document_to_edit })
    }

    fn search_at(&self, path: &str, query: &str) -> Option<Box<dyn PackageSearch>> {
        if path == "-/v1/search" { Some(Box::new(NpmSearch::from_query(query))) } else { None }
    }

    fn usual_file_path(&self, path: &str) -> Option<String> {
        let subject = self.subject(&UpstreamLocation::from_path(path, None));
        let tarball = subject.filter(|subject| subject.file.is_some())?;
        let name = &tarball.repository;
        let usual_path = format!("{name}/-/{}", tarball_name(name, &tarball.version?));
        (usual_path != percent_decode(path)).then_some(usual_path)
    }

    fn account_request(&self, path: &str) -> Option<Box<dyn AccountRequest>> {
        Some(Box::new(NpmAccountRequest::at(path)?))
    }

    fn read(&self, request: UploadRequest<'_>) -> Result<Submission, PackageError> {
        document::read(request.name, request.body, request.output)
    }

    fn is_metadata(&self, file_name: &str, path: &str) -> bool {
        !is_zip(file_name) && tarball::is_metadata(path)
    }

    fn describe(
        &self,
        _file_name: &str,
        found: &ExtractedFiles,
        input: &mut dyn SeekRead,
    ) -> Result<Option<ArtifactRecord>, ArchiveFault> {
        if found.is_empty() { Ok(None) } else { tarball::describe(found, input).map(Some) }
    }

    fn archive_describer(&self) -> Option<ArchiveDescriber> {
        Some(tarball::describe_by_tarball)
    }

    fn is_same_version(&self, stated: &str, recorded: &str) -> bool {
        tarball::clean_version(stated).is_some_and(|version| version.to_string() == recorded)
    }

    fn stamp(&self, record: &mut ArtifactRecord, time: &str) {
        record.time.get_or_insert_with(|| time.to_owned());
    }
}

/// What follows `-/package/NAME/dist-tags` in a percent-decoded path.
fn after_tags_folder(path: &str) -> Option<&str> {
    let rest = path.strip_prefix(PACKAGE_FOLDER)?;
    rest[package_of(rest).len()..].strip_prefix("/dist-tags")
}
