//! Reads `config.json` and the index of a crate, and finds the checksum and the link of a download in them.
use serde::Deserialize;

use super::paths::index_prefix;
use crate::digest::Digest;
use crate::releases::{IndexEntry, NewRow, ReleaseTable, Search};

const MAX_TEMPLATE_BYTES: usize = 2048;

#[derive(Deserialize)]
struct Config {
    dl: String,
    #[serde(rename = "auth-required")]
    needs_login: Option<bool>,
}

/// A line of an index file.
#[derive(Deserialize)]
struct Release {
    vers: String,
    cksum: String,
}

/// Makes a row by version, with the checksum.
pub(super) fn add_release(line: &[u8], table: &mut ReleaseTable) {
    if let Ok(Release { vers, cksum }) = serde_json::from_slice(line) {
        table.add_row(&NewRow { key: &vers, digest: &cksum, ..NewRow::default() });
    }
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
