//! The requests with which npm, pnpm and Yarn publish a version and log in.
mod account;
mod document;
mod tarball;

use http::Method;
use percent_encoding::percent_decode_str;

use self::account::NpmAccountRequest;
use super::preset::Npm;
use crate::preset::uploads::account::AccountRequest;
use crate::preset::uploads::archive::{ExtractedFiles, SeekRead, is_zip};
use crate::preset::uploads::error::{ArchiveFault, PackageError};
use crate::preset::uploads::reader::{ArchiveDescriber, PackageWrite, UploadReader, UploadRequest};
use crate::preset::uploads::upload::Upload;
use crate::preset::{Preset as _, UpstreamLocation};
use crate::record::ArtifactRecord;

impl UploadReader for Npm {
    fn takes_forms(&self) -> bool {
        false
    }

    fn write_at(&self, method: &Method, path: &str, query: Option<&str>) -> Option<PackageWrite> {
        let path = path.trim_matches('/');
        // npm begins other changes with such a read, and would report a 404 as a missing package.
        let begins_change = query == Some("write=true")
            || path.starts_with("-/package/") && path.ends_with("/dist-tags");
        if method.is_safe() && !begins_change {
            return None;
        }
        let location = UpstreamLocation { host: None, path: path.to_owned(), query: None };
        let name = self.subject(&location)?.repository;
        if method == Method::PUT && percent_decode_str(path).eq(name.bytes()) {
            Some(PackageWrite::Upload(name))
        } else {
            Some(PackageWrite::Change(name))
        }
    }

    fn account_request(&self, path: &str) -> Option<Box<dyn AccountRequest>> {
        Some(Box::new(NpmAccountRequest::at(path)?))
    }

    fn read(&self, request: UploadRequest<'_>) -> Result<Upload, PackageError> {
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
