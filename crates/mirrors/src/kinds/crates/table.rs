//! Reads `config.json` and the index of a crate, and finds the checksum and the link of a download in them.
use serde::Deserialize;
use serde_json::Value;

use super::paths::{download_path, index_prefix, is_valid_version};
use crate::digest::Digest;
use crate::entry::MAX_ENTRY_BYTES;
use crate::releases::{
    IndexEntry, NewRow, ReleaseTable, RowFacts, RowScanner, Search, WITHDRAWN, scan_lines, text_of,
};

const MAX_TEMPLATE_BYTES: usize = 2048;

#[derive(Deserialize)]
struct Config {
    dl: String,
    #[serde(rename = "auth-required")]
    needs_login: Option<bool>,
}

/// A line of a crate's index.
#[derive(Deserialize)]
pub(super) struct Release {
    #[serde(default)]
    pub(super) name: String,
    pub(super) vers: String,
    pub(super) cksum: String,
    yanked: Option<bool>,
    /// A registry may mean anything else by this field, and its row must stay readable.
    pubtime: Option<Value>,
}

impl Release {
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line).ok()
    }
}

/// Makes a row for each version of the crate `package`. Only a version that a record can hold gets a link.
pub(super) fn scan_releases(package: String) -> RowScanner {
    let mut has_other_line = false;
    scan_lines(move |line, table| {
        let Some(Release { name, vers, cksum, yanked, pubtime }) = Release::parse(line) else {
            has_other_line |= !line.trim_ascii().is_empty();
            table.is_package_page &= !has_other_line;
            return;
        };
        let is_of_package = name.eq_ignore_ascii_case(&package) && is_valid_version(&vers);
        has_other_line |= !is_of_package;
        // A line that the node cannot read may be that of a kept version, so such an index shows no withdrawal.
        table.is_package_page = !has_other_line;
        table.names_package |= is_of_package;
        let is_yanked = yanked == Some(true);
        let is_withdrawn = is_yanked && text_of(line).contains(WITHDRAWN);
        let has_link = is_of_package && line.len() <= MAX_ENTRY_BYTES;
        if let Some(Value::String(time)) = pubtime
            && is_of_package
        {
            table.add_date(&vers, &time);
        }
        table.add_row(&NewRow {
            key: &vers,
            name: if is_of_package { &vers } else { "" },
            link: &if has_link { download_path(&name, &vers) } else { String::new() },
            digest: &cksum,
            facts: RowFacts { is_yanked, is_withdrawn, ..RowFacts::default() },
            ..NewRow::default()
        });
    })
}

/// Makes the one row of `config.json`, whose link is the template of all downloads.
pub(super) fn add_template(config: &[u8], table: &mut ReleaseTable) {
    if let Ok(Config { dl: template, needs_login }) = serde_json::from_slice(config)
        && template.len() <= MAX_TEMPLATE_BYTES
    {
        table.links_need_login = needs_login == Some(true);
        table.add_row(&NewRow { link: &template, ..NewRow::default() });
    }
}

/// Finds the checksum of a version in the index file of its crate.
pub(super) fn search_checksum(version: String) -> Search {
    Search::new(move |table, _| {
        Some(IndexEntry::new(None, table.rows_with_key(&version).next()?.digest()))
    })
}

/// Makes the link of a version whose checksum is known.
pub(super) fn search_link(name: String, version: String) -> Search {
    Search::new(move |table, entry| {
        let template = table.rows().next()?.link().unwrap_or_default();
        Some(IndexEntry {
            link: Some(build_download_url(&template, &name, &version, entry.digest.as_ref()?)),
            digest: None,
            needs_login: table.links_need_login,
        })
    })
}

/// Builds a download URL by expanding the placeholders in the registry's `dl` template, as cargo does.
fn build_download_url(template: &str, name: &str, version: &str, digest: &Digest) -> String {
    let placeholders = [
        ("{crate}", name.to_owned()),
        ("{version}", version.to_owned()),
        ("{prefix}", index_prefix(name)),
        ("{lowerprefix}", index_prefix(name).to_ascii_lowercase()),
        ("{sha256-checksum}", digest.hex()),
    ];
    if !placeholders.iter().any(|(placeholder, _)| template.contains(placeholder)) {
        return format!("{}/{name}/{version}/download", template.trim_end_matches('/'));
    }
    placeholders
        .iter()
        .fold(template.to_owned(), |link, (placeholder, value)| link.replace(placeholder, value))
}
