//! The preset for Cargo's sparse registries.
//!
//! The node rewrites `config.json` so that downloads go to the node. It finds the real download URLs in the origin's `config.json`.
use serde::Deserialize;

use crate::client_setup::{ClientSetup, ClientToken};
use crate::digest::Digest;
use crate::document::Rewrite;
use crate::document::parse_bounded;
use crate::path::percent_decode;
use crate::preset::{Family, PackageKind, Preset, PresetInfo, UpstreamLocation};
use crate::releases::{
    IndexEntry, IndexPath, IndexReader, NewRow, ReleaseTable, Search, scan_document, scan_lines,
};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;
use crate::ties::{IndexRelations, PathAction};

const CONFIG: &str = "config.json";
/// The mirror-relative path prefix for crate downloads. Cargo appends `/NAME/VERSION/download`.
const DOWNLOAD_PREFIX: &str = "-/crates";
/// Maximum length in bytes of a crate name or version. Together with the limit on the `dl` template, this bounds the length of a download
/// URL.
const MAX_WORD_BYTES: usize = 256;
const MAX_TEMPLATE_BYTES: usize = 2048;
#[derive(Debug)]
pub(super) struct Crates;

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

impl PackageKind for Crates {
    fn index_paths(&self, path: &str) -> Vec<IndexPath> {
        let Some((name, _)) = parse_download_path(path) else { return Vec::new() };
        [index_path(&name), CONFIG.to_owned()]
            .map(|path| IndexPath { path, resource: Resource::index(None) })
            .into()
    }

    fn index_reader(&self, path: &str) -> Option<IndexReader> {
        Some(IndexReader::new(if path == CONFIG {
            scan_document(add_template)
        } else {
            scan_lines(add_release)
        }))
    }

    fn search_in(&self, index_path: &str, path: &str, _node_path: &str) -> Option<Search> {
        let (name, version) = parse_download_path(path)?;
        Some(if index_path == CONFIG {
            search_link(name, version)
        } else {
            search_checksum(version)
        })
    }
}

impl Preset for Crates {
    fn about(&self) -> &'static PresetInfo {
        const {
            &PresetInfo::registry(
                "crates",
                "/crates/",
                "it follows sparse+ in .cargo/config.toml, or for the default registry in the chapter Registry Index of the Cargo Book",
            )
        }
    }

    fn family(&self) -> Family {
        Family::Package(&Self)
    }

    fn client_setup(&self, url: &str, _token: ClientToken<'_>) -> ClientSetup {
        let address = format!(
            "at the top of .cargo/config.toml: source = {{ crates-io.replace-with = \"straightway\", straightway.registry = \"sparse+{url}/\" }}"
        );
        let login =
            "cargo sends none with this setting, so list its machines in allow_clients".to_owned();
        ClientSetup::manual(address, login)
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        crate::preset::semantic_version_keys(version)
    }

    fn package_folder(&self, location: &UpstreamLocation) -> Option<String> {
        self.subject(location).map(|_| String::new())
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let subject_for = |name| self.repository_named(name).map(RequestedArtifact::for_repository);
        if let Some((name, version)) = parse_download_path(&location.path) {
            let subject = RequestedArtifact::for_repository(self.repository_named(&name)?);
            return Some(
                subject.with_file(format!("{name}-{version}.crate")).with_version(version),
            );
        }
        match location.path.split('/').collect::<Vec<_>>()[..] {
            ["api", "v1", "crates", "new"] | [] => None,
            ["api", "v1", "crates", name, version, "download"] => {
                Some(subject_for(name)?.with_version(percent_decode(version)))
            }
            ["api", "v1", "crates", name, ..] => subject_for(name),
            [.., name] => subject_for(name).filter(|_| location.path == index_path(name)),
        }
    }

    fn repository_named(&self, input: &str) -> Option<String> {
        is_valid_name(input).then(|| input.to_ascii_lowercase())
    }

    fn other_repositories(&self, location: &UpstreamLocation) -> Vec<String> {
        // Registries treat `-` and `_` in a crate name as equal, so access rules must check both spellings.
        let name = self.subject(location).map(|subject| subject.repository);
        name.into_iter().flat_map(|name| [name.replace('_', "-"), name.replace('-', "_")]).collect()
    }

    fn is_of_service(&self, path: &str) -> bool {
        matches!(path, CONFIG | "api/v1/crates" | "api/v1/crates/new" | "me")
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        if path == CONFIG {
            Some(Resource::index(Some(Rewrite::Fixed("dl", DOWNLOAD_PREFIX))))
        } else if parse_download_path(path).is_some() {
            Some(Resource { is_located_by_index: true, ..Resource::package() })
        } else {
            let name = path.rsplit('/').next().filter(|name| is_valid_name(name))?;
            (path == index_path(name)).then(|| Resource::index(None))
        }
    }

    fn ties(&self, path: &str) -> Option<IndexRelations> {
        Some(match parse_download_path(path) {
            Some((name, _)) => IndexRelations::file(index_path(&name)),
            None if path == CONFIG => IndexRelations {
                duty: Some(PathAction::AdvertiseAuth),
                ..IndexRelations::default()
            },
            None => IndexRelations::index(path),
        })
    }

    fn with_login(&self, document: &[u8], is_required: bool) -> Option<String> {
        let mut config: serde_json::Value = parse_bounded(document).ok()?;
        let fields = config.as_object_mut()?;
        fields.remove("auth-required");
        fields.extend(is_required.then(|| ("auth-required".to_owned(), true.into())));
        Some(config.to_string())
    }
}

/// Makes a row by version, with the checksum.
fn add_release(line: &[u8], table: &mut ReleaseTable) {
    if let Ok(Release { vers, cksum }) = serde_json::from_slice(line) {
        table.add_row(&NewRow { key: &vers, digest: &cksum, ..NewRow::default() });
    }
}

/// Makes the one row of `config.json`, whose link is the template of all downloads.
fn add_template(config: &[u8], table: &mut ReleaseTable) {
    if let Ok(Config { dl: template, needs_login }) = serde_json::from_slice(config)
        && template.len() <= MAX_TEMPLATE_BYTES
    {
        table.links_need_login = needs_login == Some(true);
        table.add_row(&NewRow { link: &template, ..NewRow::default() });
    }
}

/// Finds the checksum of a version in the index file of its crate.
fn search_checksum(version: String) -> Search {
    Search::new(move |table, _| {
        Some(IndexEntry::new(None, table.rows_with_key(&version).next()?.digest()))
    })
}

/// Makes the link of a version whose checksum is known.
fn search_link(name: String, version: String) -> Search {
    Search::new(move |table, entry| {
        let template = table.rows().next()?.link().unwrap_or_default();
        Some(IndexEntry {
            link: Some(build_download_url(&template, &name, &version, entry.digest.as_ref()?)),
            digest: None,
            needs_login: table.links_need_login,
        })
    })
}

/// Parses `-/crates/NAME/VERSION/download` into the crate name and version.
fn parse_download_path(path: &str) -> Option<(String, String)> {
    let rest = path.strip_prefix(DOWNLOAD_PREFIX)?.strip_prefix('/')?.strip_suffix("/download")?;
    let (name, version) = rest.split_once('/')?;
    let version = percent_decode(version);
    let is_version = version.len() <= MAX_WORD_BYTES
        && version.starts_with(|first: char| first.is_ascii_digit())
        && version.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".+-".contains(&byte));
    (is_valid_name(name) && is_version).then(|| (name.to_owned(), version.into_owned()))
}

fn is_valid_name(text: &str) -> bool {
    (1..=MAX_WORD_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Returns a crate's directory prefix in the index, such as `se/rd` for `serde`.
fn index_prefix(name: &str) -> String {
    match name.len() {
        len @ ..=2 => len.to_string(),
        3 => format!("3/{}", &name[..1]),
        _ => format!("{}/{}", &name[..2], &name[2..4]),
    }
}

fn index_path(name: &str) -> String {
    format!("{}/{name}", index_prefix(name)).to_ascii_lowercase()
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
