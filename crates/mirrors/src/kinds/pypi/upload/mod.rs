//! The requests with which uv, twine and Poetry publish a file.
mod distribution;
mod form;

use http::Method;

use super::metadata::{SOURCE_METADATA, WHEEL_METADATA, is_source_metadata, is_wheel_metadata};
use super::names::{METADATA_SUFFIX, is_archive};
use super::preset::PyPi;
use super::record::IMPORT_FOLDER;
use crate::entry::fields_of;
use crate::path::{file_name, parent};
use crate::preset::uploads::archive::{ExtractedFiles, SeekRead, is_zip};
use crate::preset::uploads::error::{ArchiveFault, PackageError};
use crate::preset::uploads::reader::{PackageWrite, Submission, UploadReader, UploadRequest};
use crate::record::ArtifactRecord;

impl UploadReader for PyPi {
    fn takes_forms(&self) -> bool {
        true
    }

    fn write_at(&self, method: &Method, _path: &str, _query: Option<&str>) -> Option<PackageWrite> {
        (!method.is_safe()).then_some(PackageWrite::Form)
    }

    fn read(&self, request: UploadRequest<'_>) -> Result<Submission, PackageError> {
        form::read(request).map(Submission::Archive)
    }

    fn usual_file_path(&self, path: &str) -> Option<String> {
        let name = file_name(path);
        let is_file = is_archive(name.trim_end_matches(METADATA_SUFFIX));
        (is_file && parent(path) != IMPORT_FOLDER).then(|| format!("{IMPORT_FOLDER}{name}"))
    }

    fn archive_of_metadata<'a>(&self, path: &'a str) -> Option<&'a str> {
        path.strip_suffix(METADATA_SUFFIX).filter(|archive| is_wheel(archive))
    }

    fn metadata_of_archive(&self, path: &str) -> Option<String> {
        is_wheel(path).then(|| format!("{path}{METADATA_SUFFIX}"))
    }

    fn offer_metadata(&self, release: &mut ArtifactRecord) {
        for wheel in release.files.iter_mut().filter(|file| is_wheel(&file.name)) {
            let mut fields = fields_of(wheel.entry.as_ref());
            fields.insert("core-metadata".into(), true.into());
            wheel.entry = Some(fields.into_iter().collect());
        }
    }

    fn is_metadata(&self, file_name: &str, path: &str) -> bool {
        if is_wheel(file_name) { is_wheel_metadata(path) } else { is_source_metadata(path) }
    }

    fn describe(
        &self,
        file_name: &str,
        found: &ExtractedFiles,
        input: &mut dyn SeekRead,
    ) -> Result<Option<ArtifactRecord>, ArchiveFault> {
        // A project may also have the metadata of npm. Only npm's tools call the top folder `package`.
        if !is_zip(file_name) && found.iter().all(|(path, _)| path.starts_with("package/")) {
            return Ok(None);
        }
        let metadata_name = if is_wheel(file_name) { WHEEL_METADATA } else { SOURCE_METADATA };
        distribution::describe(file_name, metadata_name, found, input).map(Some)
    }

    fn is_same_version(&self, stated: &str, recorded: &str) -> bool {
        distribution::is_same_version(stated, recorded)
    }

    fn stamp(&self, record: &mut ArtifactRecord, time: &str) {
        for file in &mut record.files {
            file.upload_time.get_or_insert_with(|| time.to_owned());
        }
    }
}

fn is_wheel(file_name: &str) -> bool {
    file_name.rsplit('.').next() == Some("whl")
}
