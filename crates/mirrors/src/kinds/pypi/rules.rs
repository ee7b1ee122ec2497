//! The entries of a Python project's page are its files. Refused ones stay listed, as yanked.
use super::names::{METADATA_SUFFIX, parse_archive_name};
use crate::path::{file_name, percent_decode};
use crate::preset::{PathRole, ReleaseRules};
use crate::record::ArtifactRecord;
use crate::subject::RequestedArtifact;

pub(super) struct FileRules;

impl ReleaseRules for FileRules {
    fn has_dates(&self) -> bool {
        true
    }

    fn dated_form(&self) -> &'static str {
        "application/vnd.pypi.simple.v1+json"
    }

    fn undated_form(&self) -> &'static str {
        "text/html"
    }

    fn role_of(&self, path: &str, _subject: &RequestedArtifact, is_document: bool) -> PathRole {
        let archive =
            || percent_decode(file_name(path)).trim_end_matches(METADATA_SUFFIX).to_owned();
        PathRole { entry: (!is_document).then(archive), ..PathRole::default() }
    }

    fn may_bring_file(&self, _path: &str) -> bool {
        true
    }

    fn entries_of<'a>(&self, record: &'a ArtifactRecord) -> Vec<&'a str> {
        record.files.iter().map(|file| &*file.name).collect()
    }

    fn version_of(&self, entry: &str, package: &str) -> Option<String> {
        let name = percent_decode(entry);
        let (project, version) =
            parse_archive_name(file_name(&name).trim_end_matches(METADATA_SUFFIX))?;
        (project == package).then(|| version.to_owned())
    }

    // uv reads the metadata of a yanked wheel in order to install the source archive, and for a pin it takes the best wheel, yanked or not.
    fn displaces_others(&self, entry: &str) -> bool {
        entry.strip_suffix(".whl").is_some()
    }
}
