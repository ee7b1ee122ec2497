//! Answers for `latest` from the records, with the assets of the release to which it last led.
use crate::path::{parent, percent_decode};
use crate::preset::{IndexInputs, PlainFiles, WrittenDocument, WrittenDocuments, WrittenIndex};

pub(super) const LATEST: &str = "latest";
pub(super) const LATEST_FOLDER: &str = "/releases/latest/download/";
pub(super) const ASSET_FOLDER: &str = "/releases/download/";

pub(super) struct Releases;

impl PlainFiles for Releases {
    fn written_index(&self, path: &str) -> Option<WrittenIndex> {
        let repository = parent(path).strip_suffix(LATEST_FOLDER)?;
        let package = Some(percent_decode(repository).to_ascii_lowercase());
        Some(WrittenIndex { folder: parent(path).to_owned(), package })
    }

    fn write(&self, index: &WrittenIndex, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments> {
        let folder = percent_decode(&index.folder);
        let mut documents = WrittenDocuments::new();
        // An asset that the last delivery lacks stays that of an earlier one, whose list must still install.
        for record in inputs.records.iter().filter(|record| record.tags.contains(LATEST)) {
            for file in &record.files {
                let asset = WrittenDocument::File(record.path_of(file));
                documents.insert(format!("{folder}{}", file.name), asset);
            }
        }
        (!documents.is_empty()).then_some(documents)
    }

    /// An installer would take a 404 to mean that the release has no build for its machine.
    fn is_absent_offline(&self, _path: &str) -> bool {
        false
    }
}
