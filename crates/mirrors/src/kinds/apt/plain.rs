//! How the packages of an archive travel: the rows that a keep takes, and the indexes that an offline node writes.
use std::collections::BTreeSet;

use super::openpgp::{armored_keyring, keyring};
use super::paths::{is_list, is_release, list_folder, suite_folder};
use super::preset::Apt;
use super::search::Findings;
use super::write::write;
use crate::path::{file_name, parent, percent_decode};
use crate::preset::{
    AddRows, IndexInputs, OpenStored, PlainFiles, SigningKey, WrittenDocument, WrittenDocuments,
    WrittenIndex,
};
use crate::record::encoded_path;

impl PlainFiles for Apt {
    fn has_rows(&self) -> bool {
        true
    }

    fn is_shared_index(&self, path: &str) -> bool {
        suite_folder(path).or_else(|| list_folder(path)).is_some()
    }

    fn find_rows(
        &self,
        paths: &BTreeSet<String>,
        stored: &BTreeSet<String>,
        open: &mut OpenStored<'_>,
    ) -> AddRows {
        let findings = Findings::search(paths, stored, open);
        Box::new(move |record| findings.add_to(record))
    }

    /// Each folder is an index of its own, because the path of a list does not tell where its suite ends and its component begins.
    fn written_index(&self, path: &str) -> Option<WrittenIndex> {
        let name = file_name(path);
        let folder = encoded_path(&percent_decode(parent(path)));
        (is_release(name) || name == "Release.gpg" || is_list(name))
            .then_some(WrittenIndex { folder, package: None })
    }

    fn write(&self, index: &WrittenIndex, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments> {
        write(&percent_decode(&index.folder), inputs)
    }

    fn can_sign(&self) -> bool {
        true
    }

    fn public_key(&self, path: &str, key: &SigningKey) -> Option<WrittenDocument> {
        let (content_type, body) = match path {
            "straightway.gpg" => ("application/octet-stream", keyring(key)),
            "straightway.asc" => ("application/pgp-keys", armored_keyring(key).into()),
            _ => return None,
        };
        Some(WrittenDocument::Bytes { content_type, body })
    }
}
