//! Records a version of a crate with its row of the index, and makes that index from records.
use std::collections::BTreeMap;

use http::Response;
use serde_json::Value;

use super::paths::{download_path, file_name, index_path, is_valid_name, is_valid_version};
use super::table::Release;
use crate::digest::Algorithm;
use crate::entry::{JsonFields, MAX_ENTRY_BYTES, ServiceEntry, fields_of};
use crate::preset::PLAIN_TEXT;
use crate::record::rules::ok_response;
use crate::record::{
    ArtifactRecord, KindRules, PackagePage, PageEdits, PageEntry, PageMergeMode, PageRating,
    PageSyntax, RecordedFile, StoredPage,
};
use crate::releases::{WITHDRAWN, text_of};

/// The field in which a row tells other nodes that it is withdrawn. Cargo ignores it.
const REASON_FIELD: &str = "yank_message";

pub(crate) struct CrateRules;

/// The index of one crate.
#[derive(Default)]
struct CrateIndex {
    /// By version.
    rows: BTreeMap<String, Row>,
}

struct Row {
    checksum: String,
    line: String,
}

impl KindRules for CrateRules {
    fn is_repository(&self, name: &str) -> bool {
        is_valid_name(name) && name == name.to_ascii_lowercase()
    }

    fn is_version(&self, version: &str) -> bool {
        is_valid_version(version)
    }

    fn may_have(&self, record: &ArtifactRecord, file: &RecordedFile) -> bool {
        let name = spelled_name(record, file);
        file.digest.algorithm() == Algorithm::Sha256
            && name.eq_ignore_ascii_case(&record.repository)
            && file.name == file_name(name, &record.version)
            && file.path.is_none()
    }

    fn path_of(&self, record: &ArtifactRecord, file: &RecordedFile) -> String {
        download_path(spelled_name(record, file), &record.version)
    }

    fn list_path(&self, record: &ArtifactRecord) -> Option<String> {
        is_valid_name(&record.repository).then(|| index_path(&record.repository))
    }

    fn describe(
        &self,
        mut record: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        pages: &[(String, Vec<u8>)],
        earlier_records: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord> {
        // The row decides among the spellings under which clients have downloaded the crate.
        let described =
            pages.iter().flat_map(|(_, page)| releases_in(page)).find_map(|(release, line)| {
                let name = file_name(&release.name, &release.vers);
                let (_, file) = files.iter().find(|(_, file)| {
                    file.name == name && release.cksum.eq_ignore_ascii_case(&file.digest.hex())
                })?;
                Some((file, line))
            });
        let earlier_file = || {
            let name = &earlier_records.first()?.files.first()?.name;
            files.iter().find(|(_, file)| file.name == *name)
        };
        let file =
            described.map(|(file, _)| file).or_else(|| Some(&earlier_file().or(files.first())?.1));
        let Some(file) = file else { return Vec::new() };
        record.files.push(file.clone());
        record.document = described.and_then(|(_, line)| to_recorded_row(line));
        if let Some(earlier_record) = earlier_records.first() {
            record.inherit_entries(earlier_record);
        }
        // Cargo installs no version without its row, not even from a lock.
        Vec::from_iter(record.document.is_some().then_some(record))
    }

    fn rate_page(
        &self,
        page: &StoredPage,
        version: &str,
        _files: &[(String, RecordedFile)],
    ) -> Option<PageRating> {
        Some(PageRating::whole(
            "",
            releases_in(&page.bytes).any(|(release, _)| release.vers == version),
        ))
    }

    fn page_syntax(&self) -> PageSyntax {
        PageSyntax { line_entry: Some(line_entry), ..PageSyntax::NONE }
    }

    fn page(&self, name: &str, path: &str) -> Option<Box<dyn PackagePage>> {
        (is_valid_name(name) && path == index_path(name)).then(|| Box::<CrateIndex>::default() as _)
    }
}

impl PackagePage for CrateIndex {
    fn lists(&self, record: &ArtifactRecord) -> bool {
        record.document.is_some()
    }

    fn read(&mut self, page: &[u8], _base_url: &str) -> bool {
        for (Release { vers, cksum: checksum, .. }, line) in releases_in(page) {
            self.rows.insert(vers, Row { checksum, line: text_of(line).to_owned() });
        }
        // Cargo skips the lines that it cannot read, so it would take any text for an index that lacks the kept versions.
        true
    }

    fn contradicts(&self, record: &ArtifactRecord, file: &RecordedFile, _link: &str) -> bool {
        let row = self.rows.get(&record.version);
        row.is_some_and(|row| !row.checksum.eq_ignore_ascii_case(&file.digest.hex()))
    }

    fn add(
        &mut self,
        record: &ArtifactRecord,
        file: &RecordedFile,
        link: String,
        _tags: &[&str],
        edit: PageMergeMode,
    ) -> bool {
        let is_listed = self.rows.contains_key(&record.version);
        let is_withdrawn = edit.is_withdrawn(file, is_listed);
        if is_listed && !is_withdrawn && !self.contradicts(record, file, &link) {
            return false;
        }
        let checksum = file.digest.hex();
        // A bundle cannot make its row stand for another version, or for other bytes.
        let mut fields = fields_of(record.document.as_ref());
        fields.insert("name".into(), spelled_name(record, file).into());
        fields.insert("vers".into(), record.version.as_str().into());
        fields.insert("cksum".into(), checksum.as_str().into());
        // Cargo takes a yanked version only if the lock has it.
        if is_withdrawn {
            fields.insert("yanked".into(), true.into());
            fields.insert(REASON_FIELD.into(), WITHDRAWN.into());
        }
        self.rows.insert(
            record.version.clone(),
            Row { checksum, line: Value::from(fields).to_string() },
        );
        true
    }

    fn pass(&mut self, entry: PageEntry<'_>, edits: &PageEdits) -> Option<Vec<u8>> {
        (!edits.refusals.contains_key(&entry.name)).then(|| [entry.text, b"\n"].concat())
    }

    fn write(&self, _accept: &str) -> Option<Response<String>> {
        Some(ok_response(
            PLAIN_TEXT,
            self.rows.values().flat_map(|row| [&row.line, "\n"]).collect(),
        ))
    }
}

/// The name of the crate with its capitals, which only its file has.
fn spelled_name<'a>(record: &ArtifactRecord, file: &'a RecordedFile) -> &'a str {
    file.name.get(..record.repository.len()).unwrap_or_default()
}

fn line_entry(text: &[u8]) -> Option<PageEntry<'_>> {
    let Release { name, vers, .. } = Release::parse(text)?;
    Some(PageEntry { link: download_path(&name, &vers), name: vers, text })
}

fn releases_in(page: &[u8]) -> impl Iterator<Item = (Release, &[u8])> {
    let lines = page.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines.filter_map(|line| Some((Release::parse(line)?, line)))
}

/// Returns `None` for a row that a record cannot hold whole, because cargo would resolve wrongly without some of its features.
fn to_recorded_row(line: &[u8]) -> Option<ServiceEntry> {
    if line.len() > MAX_ENTRY_BYTES {
        return None;
    }
    let mut fields: JsonFields = serde_json::from_slice(line).ok()?;
    fields.retain(|name, value| name != REASON_FIELD || value != WITHDRAWN);
    Some(ServiceEntry::for_record(fields, MAX_ENTRY_BYTES))
}
