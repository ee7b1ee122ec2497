//! Finds the rows of files in a channel's indexes, and checks that a row describes its file.
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io::{self, Read};

use bzip2::read::MultiBzDecoder;
use serde::Deserialize;

use super::paths::{INDEX_FORMS, INDEX_NAME, PackageFileName};
use crate::document::MAX_BYTES;
use crate::document::split::{JsonPiece, JsonSplitter};
use crate::path::{file_name, parent, percent_decode};
use crate::preset::OpenStored;
use crate::record::{ArtifactRecord, IndexRow, RecordedFile, encoded_path};

/// Maximum total length of the rows that one search returns. A usual row has less than 1 KiB.
const MAX_FOUND_BYTES: usize = 64 << 20;
const READ_BUFFER_BYTES: usize = 128 << 10;

/// The result of a search.
#[derive(Default)]
pub(super) struct FoundRows {
    /// By the decoded path of the file.
    rows: BTreeMap<String, String>,
    total_bytes: usize,
}

/// The fields by which a row names its file. Parsing fails if one of them occurs twice.
#[derive(Deserialize)]
struct RowIdentity {
    name: String,
    version: String,
    #[serde(rename = "fn")]
    file_name: Option<String>,
    size: Option<u64>,
    /// Old rows have only an MD5.
    sha256: Option<String>,
}

impl FoundRows {
    /// Searches the index beside each of `paths`. Reads a further form of an index only while rows are missing, as from a stale one.
    pub(super) fn search(
        paths: &BTreeSet<String>,
        stored: &BTreeSet<String>,
        open: &mut OpenStored<'_>,
    ) -> Self {
        let stored: BTreeMap<_, _> =
            stored.iter().map(|path| (percent_decode(path), path)).collect();
        let mut by_folder = BTreeMap::<_, HashSet<_>>::new();
        for path in paths.iter().map(|path| percent_decode(path)) {
            let names = by_folder.entry(parent(&path).to_owned()).or_default();
            names.insert(file_name(&path).to_owned());
        }
        let mut found = Self::default();
        for (folder, mut missing) in by_folder {
            for form in INDEX_FORMS {
                if !missing.is_empty()
                    && let Some(path) = stored.get(format!("{folder}{form}").as_str())
                    && let Some(Ok(index)) = open(path).map(|packed| unpack(form, packed))
                {
                    found.read_index(index, &folder, &mut missing);
                }
            }
        }
        found
    }

    /// Takes the rows of the `missing` files, up to the end of the index or its first fault.
    fn read_index(&mut self, index: impl Read, folder: &str, missing: &mut HashSet<String>) {
        let mut index = index.take(MAX_BYTES);
        let mut splitter = JsonSplitter::default();
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        while !missing.is_empty()
            && let Ok(len @ 1..) = index.read(&mut buffer)
        {
            splitter.push(&buffer[..len], |piece| {
                if let JsonPiece::Item { parent, name: Some(name), value } = piece
                    && matches!(parent, "packages" | "packages.conda")
                    && missing.remove(name)
                    && self.total_bytes + value.len() <= MAX_FOUND_BYTES
                    && let Ok(row) = str::from_utf8(value)
                {
                    self.total_bytes += row.len();
                    self.rows.insert(format!("{folder}{name}"), row.to_owned());
                }
            });
        }
    }

    pub(super) fn add_to(&self, record: &mut ArtifactRecord) {
        let channel = percent_decode(record.index.as_deref().unwrap_or_default());
        for file in &mut record.files {
            let path = format!("{channel}{}", file.name);
            if let Some(text) = self.rows.get(&path)
                && describes(text, file)
            {
                let index = encoded_path(parent(&path)) + INDEX_NAME;
                file.set_row(IndexRow { index, text: text.clone() });
            }
        }
    }
}

fn unpack(form: &str, packed: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    Ok(match form.rsplit('.').next() {
        Some("zst") => Box::new(zstd::Decoder::new(packed)?),
        Some("bz2") => Box::new(MultiBzDecoder::new(packed)),
        _ => packed,
    })
}

/// Whether `text` is exactly one JSON object, which contradicts neither the name nor the content of `file`.
pub(super) fn describes(text: &str, file: &RecordedFile) -> bool {
    let name = file_name(&file.name);
    let (Some(parts), Ok(row)) =
        (PackageFileName::parse(name), serde_json::from_str::<RowIdentity>(text))
    else {
        return false;
    };
    // serde also reads a struct from an array.
    text.starts_with('{')
        && row.name.eq_ignore_ascii_case(parts.package)
        && row.version.eq_ignore_ascii_case(parts.version)
        && row.file_name.is_none_or(|stated_name| stated_name == name)
        && row.size.is_none_or(|size| size == file.size)
        && row.sha256.is_none_or(|hex| hex.eq_ignore_ascii_case(&file.digest.hex()))
}
