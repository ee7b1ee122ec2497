//! The preset for Cargo's sparse registries.
//!
//! The node rewrites `config.json` so that downloads go to the node. It finds the real download URLs in the origin's `config.json`.
use http::Response;
use serde_json::json;

use super::lock;
use super::paths::{DOWNLOAD_PREFIX, file_name, index_path, is_valid_name, parse_download_path};
use super::rules::IndexRules;
use super::select::select;
use super::table::{add_template, scan_releases, search_checksum, search_link};
use crate::client_setup::{ClientSetting, ClientSetup, ClientToken};
use crate::document::Rewrite;
use crate::document::parse_bounded;
use crate::path::percent_decode;
use crate::preset::locks::reader::LockReader;
use crate::preset::{
    Family, PackageKind, Preset, PresetInfo, ReleaseRules, SelectError, Selection,
    UpstreamLocation, WantedVersion, no_store_response, order_by_key, semantic_rank,
};
use crate::record::RecordKind;
use crate::releases::{IndexPath, IndexReader, ReleaseTable, Search, scan_document};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;
use crate::ties::{IndexRelations, PathAction};

const CONFIG: &str = "config.json";

#[derive(Debug)]
pub(crate) struct Crates;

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
            scan_releases(path.rsplit('/').next().unwrap_or(path).to_owned())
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

    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::Crates)
    }

    fn locks(&self) -> &'static [LockReader] {
        &[lock::READER]
    }

    fn page_of(&self, package: &str) -> Option<IndexPath> {
        is_valid_name(package)
            .then(|| IndexPath { path: index_path(package), resource: Resource::index(None) })
    }

    fn select(
        &self,
        wanted: &WantedVersion<'_>,
        table: &ReleaseTable,
    ) -> Result<Selection, SelectError> {
        select(wanted, table)
    }

    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        order_by_key(versions, semantic_rank)
    }

    fn release_rules(&self) -> Option<&'static dyn ReleaseRules> {
        Some(&IndexRules)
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

    fn client_setup(&self, url: &str, token: ClientToken<'_>) -> ClientSetup {
        let address = format!(
            "at the top of .cargo/config.toml: source = {{ crates-io.replace-with = \"straightway\", straightway.registry = \"sparse+{url}/\" }}"
        );
        // cargo takes the token of the registry that has the source's URL, and sends it without adding a scheme.
        let login = vec![
            ("CARGO_REGISTRIES_STRAIGHTWAY_INDEX", format!("sparse+{url}/")),
            ("CARGO_REGISTRIES_STRAIGHTWAY_CREDENTIAL_PROVIDER", "cargo:token".to_owned()),
            ("CARGO_REGISTRIES_STRAIGHTWAY_TOKEN", format!("Bearer {}", token.text())),
        ];
        ClientSetup {
            address: vec![ClientSetting::Manual(address)],
            login: vec![ClientSetting::Variables(login)],
            ca_variables: &["CARGO_HTTP_CAINFO"],
        }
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
            return Some(subject.with_file(file_name(&name, &version)).with_version(version));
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

    // Registries take `-` and `_` in a name for the same.
    fn other_names(&self, repository: &str) -> Vec<String> {
        vec![repository.replace('_', "-"), repository.replace('-', "_")]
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

    fn stand_in(&self, path: &str, url: &str) -> Option<Response<String>> {
        let config = || json!({ "dl": format!("{url}{DOWNLOAD_PREFIX}") }).to_string();
        (path == CONFIG).then(|| no_store_response("application/json", config()))
    }

    fn with_login(&self, document: &[u8], is_required: bool) -> Option<String> {
        let mut config: serde_json::Value = parse_bounded(document).ok()?;
        let fields = config.as_object_mut()?;
        fields.remove("auth-required");
        fields.extend(is_required.then(|| ("auth-required".to_owned(), true.into())));
        Some(config.to_string())
    }
}
