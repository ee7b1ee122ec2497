//! Copies cached Hugging Face metadata and file listings into a commit's artifact record.
use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::Value;
use serde_json::value::RawValue;

use super::api::{HubQuery, HubRepository, HubRequest, ListEntry, ListingScanner};
use crate::document::bounded::for_each_element;
use crate::entry::{JsonFields, MAX_ENTRY_BYTES, MAX_FILE_ENTRY_BYTES, ServiceEntry, fields_of};
use crate::kinds::find_preset;
use crate::preset::UpstreamLocation;
use crate::record::artifact::{ArtifactRecord, RecordedFile};

/// Maximum total size in bytes of a commit's recorded listing entries. This is enough for the Xet hashes of 50,000 files.
const MAX_LIST_BYTES: usize = 4 << 20;
/// The fields of `siblings` that are left out of the record. `siblings` is the file list in the hub's repository metadata. These fields are
/// redundant, because the commit's own file listing has the same information.
const DERIVED_FIELDS: [&str; 3] = ["blobId", "lfs", "size"];
/// Maximum length of the fields of a description that are parsed. A record has no room for more, even without white space and secrets.
const MAX_PARSED_BYTES: usize = MAX_ENTRY_BYTES * 3 / 2;

/// Extracts the repository metadata that cannot be derived from the file listing. Returns `None` if `document` is malformed or describes a
/// different commit.
pub fn description_in(document: &[u8], commit: &str) -> Option<ServiceEntry> {
    let mut fields: BTreeMap<String, &RawValue> = serde_json::from_slice(document).ok()?;
    let [sha, siblings] =
        ["sha", "siblings"].map(|name| fields.remove(name).map_or("null", RawValue::get));
    if serde_json::from_str::<Option<String>>(sha).ok()?.is_some_and(|sha| sha != commit) {
        return None;
    }
    let siblings = if siblings == "null" { Vec::new() } else { extra_fields_of(siblings)? };
    let len_of = |(name, value): &(String, &RawValue)| name.len() + value.get().len();
    let mut fields = Vec::from_iter(fields);
    fields.sort_by_key(len_of);
    let mut other_fields = JsonFields::new();
    let mut parsed_bytes = 0;
    for field in fields {
        parsed_bytes += len_of(&field);
        if parsed_bytes <= MAX_PARSED_BYTES {
            other_fields.insert(field.0, serde_json::from_str(field.1.get()).ok()?);
        }
    }
    if !siblings.is_empty() {
        other_fields.insert("siblings".into(), siblings.into());
    }
    Some(ServiceEntry::for_record(other_fields, MAX_ENTRY_BYTES))
}

/// Returns the `siblings` that have more than a name and [`DERIVED_FIELDS`]. It ends the list once a record would drop it for its length.
fn extra_fields_of(siblings: &str) -> Option<Vec<Value>> {
    let mut extras = Vec::new();
    let mut parsed_bytes = 0;
    let parse_result = for_each_element(siblings.as_bytes(), |mut fields: JsonFields| {
        fields.retain(|name, _| !DERIVED_FIELDS.contains(&name.as_str()));
        if fields.len() > 1 && parsed_bytes <= MAX_PARSED_BYTES {
            parsed_bytes += serde_json::to_string(&fields)?.len();
            extras.push(fields.into());
        }
        Ok(())
    });
    parse_result.ok().map(|()| extras)
}

/// Copies repository and per-file metadata into `model` from `pages`, which are cached hub responses as `(path, body)`. Responses to
/// `expand` queries contribute additional fields.
pub(super) fn add_entries(model: &mut ArtifactRecord, pages: &[(String, Vec<u8>)]) {
    let mut pages: Vec<_> =
        pages.iter().filter(|(_, page)| page.len() <= ListingScanner::MAX_PAGE_BYTES).collect();
    // Sort the pages that were requested by commit hash last, so that their fields override the others. A page that was requested by branch
    // name may describe an earlier commit.
    pages.sort_by_key(|(path, _)| path.contains(&model.version));
    let mut description = JsonFields::new();
    let mut listing_pages = Vec::new();
    for (target, page) in pages {
        let location =
            UpstreamLocation::from_path(target.split('?').next().unwrap_or_default(), None);
        match find_preset("huggingface")
            .and_then(|hub| HubRequest::of(hub, &location))
            .map(|request| request.question)
        {
            Some(HubQuery::Info { .. }) => {
                description.extend(fields_of(description_in(page, &model.version).as_ref()));
            }
            Some(HubQuery::Tree { .. }) => listing_pages.push(page.as_slice()),
            _ => {}
        }
    }
    let id = description.get("id").and_then(Value::as_str);
    model.add_aliases(id.and_then(|id| HubRepository::from_name(&model.repository).name_for(id)));
    if !description.is_empty() {
        model.description = Some(ServiceEntry::for_record(description, MAX_ENTRY_BYTES));
    }
    add_lists(model, &listing_pages);
}

fn add_lists(model: &mut ArtifactRecord, listing_pages: &[&[u8]]) {
    let files: HashMap<_, _> = model.files.iter().map(|file| (file.name.as_str(), file)).collect();
    let folders: BTreeSet<_> = model.files.iter().flat_map(RecordedFile::folders).collect();
    let mut entries = BTreeMap::<String, ServiceEntry>::new();
    let mut add_entry = |listed_entry: ListEntry| {
        let derived_entry = match files.get(listed_entry.path.as_str()) {
            Some(file) => ListEntry::file(&model.version, &file.name, file.size, &file.digest),
            None if folders.contains(listed_entry.path.as_str()) => {
                ListEntry::folder(&listed_entry.path)
            }
            None => return Ok(()),
        };
        let mut fields = fields_of(entries.get(&listed_entry.path));
        fields.extend(listed_entry.fields_differing_from(&derived_entry));
        if !fields.is_empty() {
            entries
                .insert(listed_entry.path, ServiceEntry::for_record(fields, MAX_FILE_ENTRY_BYTES));
        }
        Ok(())
    };
    for page in listing_pages {
        // These fields are optional, so a malformed page gives those before its fault.
        drop(for_each_element(page, &mut add_entry));
    }
    let mut total_bytes = 0;
    entries.retain(|_, entry| {
        total_bytes += entry.bytes();
        total_bytes <= MAX_LIST_BYTES
    });
    for file in &mut model.files {
        file.entry = entries.remove(&file.name);
    }
    model.folders = entries;
}
