//! Copies cached Hugging Face metadata and file listings into a commit's artifact record.
use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::Deserialize;
use serde_json::Value;

use super::artifact::{ArtifactRecord, RecordedFile};
use crate::entry::{JsonFields, MAX_ENTRY_BYTES, MAX_FILE_ENTRY_BYTES, ServiceEntry, fields_of};
use crate::hub::{HubQuery, HubRepository, HubRequest, ListEntry, ListingScanner};
use crate::preset::UpstreamLocation;
use crate::presets::find_preset;

/// Maximum total size in bytes of a commit's recorded listing entries. This is enough for the Xet hashes of 50,000 files.
const MAX_LIST_BYTES: usize = 4 << 20;
/// The fields of `siblings` that are left out of the record. `siblings` is the file list in the hub's repository metadata. These fields are
/// redundant, because the commit's own file listing has the same information.
const DERIVED_FIELDS: [&str; 3] = ["blobId", "lfs", "size"];

#[derive(Deserialize)]
struct Description {
    sha: Option<String>,
    #[serde(default)]
    siblings: Option<Vec<ServiceEntry>>,
    #[serde(flatten)]
    others: JsonFields,
}

/// Extracts the repository metadata that cannot be derived from the file listing. Returns `None` if `document` is malformed or describes a
/// different commit.
pub fn description_in(document: &[u8], commit: &str) -> Option<ServiceEntry> {
    let Description { sha, siblings, others: mut other_fields } =
        serde_json::from_slice(document).ok()?;
    if sha.is_some_and(|sha| sha != commit) {
        return None;
    }
    let extra_fields_of = |sibling: ServiceEntry| {
        let mut fields = sibling.fields();
        fields.retain(|name, _| !DERIVED_FIELDS.contains(&name.as_str()));
        (fields.len() > 1).then_some(Value::Object(fields))
    };
    let siblings: Vec<_> = siblings.into_iter().flatten().filter_map(extra_fields_of).collect();
    if !siblings.is_empty() {
        other_fields.insert("siblings".into(), siblings.into());
    }
    Some(ServiceEntry::for_record(other_fields, MAX_ENTRY_BYTES))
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
    for listed_entry in listing_pages
        .iter()
        .flat_map(|page| serde_json::from_slice::<Vec<ListEntry>>(page).unwrap_or_default())
    {
        let derived_entry = match files.get(listed_entry.path.as_str()) {
            Some(file) => ListEntry::file(&model.version, &file.name, file.size, &file.digest),
            None if folders.contains(listed_entry.path.as_str()) => {
                ListEntry::folder(&listed_entry.path)
            }
            None => continue,
        };
        let mut fields = fields_of(entries.get(&listed_entry.path));
        fields.extend(listed_entry.fields_differing_from(&derived_entry));
        if !fields.is_empty() {
            entries
                .insert(listed_entry.path, ServiceEntry::for_record(fields, MAX_FILE_ENTRY_BYTES));
        }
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
