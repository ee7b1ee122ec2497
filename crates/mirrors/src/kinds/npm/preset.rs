//! npm registries.
use http::Response;

use super::lock;
use super::paths::{
    is_named_by_hash, is_package, package_of, parse_tarball_path, parse_unusual_tarball_path,
    tarball_name,
};
use super::rules::VersionRules;
use super::select::{DEFAULT_TAG, select};
use super::table::{document_reader, search_tarball};

use crate::client_setup::{
    ClientSetting, ClientSetup, ClientToken, LoginFile, plain_http_authority,
};
use crate::description::DescriptionReader;
use crate::document::Rewrite;
use crate::installs::InstallRules;
use crate::path::{below_folders, file_name, percent_decode};
use crate::preset::locks::reader::LockReader;
use crate::preset::uploads::reader::UploadReader;
use crate::preset::{
    BodyNames, Family, Origin, PackageKind, Preset, PresetInfo, ReleaseRules, SelectError,
    Selection, UpstreamLocation, WantedVersion, forbidden, no_store_response, order_by_key,
    semantic_rank,
};
use crate::read_only::ReadOnlyPost;
use crate::record::RecordKind;
use crate::releases::{IndexPath, IndexReader, ReleaseTable, Search};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;
use crate::ties::IndexRelations;

pub(crate) const ACCEPT_FULL: &str = "application/json";
const ABBREVIATED_TYPE: &str = "application/vnd.npm.install-v1+json";
const ACCEPT_ABBREVIATED: &str =
    "application/vnd.npm.install-v1+json; q=1.0, application/json; q=0.8, */*";

/// The endpoints of npm that are followed by a token, as in `npm logout`.
const TOKEN_FOLDERS: [&str; 2] = ["/-/user/token/", "/-/npm/v1/tokens/token/"];
/// Followed by `NAME@VERSION`. pnpm reads the date of a locked version there.
const ATTESTATIONS_FOLDER: &str = "-/npm/v1/attestations/";
/// Followed by a package. `npm stage publish` uploads to the first, and a job of CI asks the second for a token before it publishes.
const NAMING_FOLDERS: [&str; 2] = ["-/stage/package/", "-/npm/v1/oidc/token/exchange/package/"];

#[derive(Debug)]
pub(crate) struct Npm;

impl PackageKind for Npm {
    fn index_paths(&self, path: &str) -> Vec<IndexPath> {
        let Some((name, version)) = parse_tarball_path(&percent_decode(path)) else {
            return Vec::new();
        };
        let package = name.replace('/', "%2f");
        vec![
            IndexPath {
                path: format!("{package}/{version}"),
                resource: document_resource(ACCEPT_FULL),
            },
            // Fall back to the whole package's metadata, because some registries have no per-version document.
            IndexPath { path: package, resource: document_resource(ACCEPT_ABBREVIATED) },
        ]
    }

    fn index_reader(&self, path: &str) -> Option<IndexReader> {
        let subject = self.subject(&UpstreamLocation::from_path(path, None));
        Some(document_reader(subject.map_or_default(|subject| subject.repository)))
    }

    fn search_in(&self, index_path: &str, path: &str, _node_path: &str) -> Option<Search> {
        let (name, version) = parse_tarball_path(&percent_decode(path))?;
        let is_version_document = percent_decode(index_path) == format!("{name}/{version}");
        Some(search_tarball(tarball_name(&name, &version), is_version_document))
    }

    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::Npm)
    }

    fn description_reader(&self, _file: &str) -> Option<DescriptionReader> {
        Some(super::description::read)
    }

    fn installs(&self) -> Option<&'static dyn InstallRules> {
        Some(&Self)
    }

    fn locks(&self) -> &'static [LockReader] {
        lock::READERS
    }

    fn split_at_token<'a>(&self, url: &'a str) -> Option<(&'a str, &'a str)> {
        let before =
            TOKEN_FOLDERS.iter().find_map(|folder| url.get(..url.find(folder)? + folder.len()));
        Some((before?, ""))
    }

    fn uploads(&self) -> Option<&'static dyn UploadReader> {
        Some(&Self)
    }

    fn page_of(&self, package: &str) -> Option<IndexPath> {
        Some(IndexPath {
            path: package.replace('/', "%2f"),
            resource: document_resource(ACCEPT_ABBREVIATED),
        })
    }

    fn select(
        &self,
        wanted: &WantedVersion<'_>,
        table: &ReleaseTable,
    ) -> Result<Selection, SelectError> {
        select(wanted, table, ACCEPT_ABBREVIATED)
    }

    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        order_by_key(versions, semantic_rank)
    }

    fn default_tag(&self) -> Option<&'static str> {
        Some(DEFAULT_TAG)
    }

    fn release_rules(&self) -> Option<&'static dyn ReleaseRules> {
        Some(&VersionRules)
    }
}

impl Preset for Npm {
    fn about(&self) -> &'static PresetInfo {
        const { &PresetInfo::registry("npm", "/npm/", "`npm config get registry` prints it") }
    }

    fn family(&self) -> Family {
        Family::Package(&Self)
    }

    fn client_setup(&self, url: &str, token: ClientToken<'_>) -> ClientSetup {
        let mut address = vec![
            ClientSetting::variable("npm_config_registry", format!("{url}/")),
            // pnpm from version 11 on, and Yarn from version 2 on, read only their own variables.
            ClientSetting::variable("pnpm_config_registry", format!("{url}/")),
            ClientSetting::variable("YARN_NPM_REGISTRY_SERVER", url),
        ];
        if let Some(authority) = plain_http_authority(url) {
            let host = authority.rsplit_once(':').filter(|_| !authority.ends_with(']'));
            let host = host.map_or(authority, |(host, _)| host);
            address.push(ClientSetting::variable("YARN_UNSAFE_HTTP_WHITELIST", host));
        }
        let key = format!("{}/:_authToken", url.split_once(':').map_or(url, |(_, rest)| rest));
        let pnpm_login =
            serde_json::json!({ format!("{url}/"): { "@": { "authToken": token.text() } } });
        let login = vec![
            // npm and pnpm send a token only if its key contains the registry's URL. The file takes the place of their global one, which
            // leaves `~/.npmrc` in force.
            ClientSetting::File(LoginFile {
                key: key.clone(),
                extension: "npmrc",
                path_variable: "npm_config_globalconfig",
                token_variable: "NPM_MIRROR_TOKEN",
                clients: "npm and pnpm",
            }),
            ClientSetting::variable("pnpm_config__auth", pnpm_login.to_string()),
            ClientSetting::variable("NPM_MIRROR_TOKEN", token.text()),
            // Bun does not read that file, and would send `BUN_CONFIG_TOKEN` to any `--registry`.
            ClientSetting::variable("BUN_CONFIG_REGISTRY", token.in_url(&format!("{url}/"))),
            // Yarn's variables for a login hold for all registries, so they would send the token to others.
            ClientSetting::Manual(format!(
                "for Yarn 2 and later, in ~/.yarnrc.yml: npmRegistries: {{ \"{url}\": {{ npmAlwaysAuth: true, npmAuthToken: \"${{NPM_MIRROR_TOKEN:-}}\" }} }}"
            )),
            ClientSetting::Manual(format!(
                "for Yarn 1, in ~/.npmrc: {key}=TOKEN and always-auth=true"
            )),
        ];
        // A `cafile` in any `.npmrc` would override the first one.
        ClientSetup { address, login, ca_variables: &["NODE_EXTRA_CA_CERTS", "npm_config_cafile"] }
    }

    fn locate(&self, path: &str, query: Option<&str>, _origin: Origin<'_>) -> UpstreamLocation {
        // Bypass the cache for `?write=true` by using the empty path, which is never cached. Commands such as `npm deprecate` upload the
        // document again, so it must be current and not rewritten.
        let is_for_write =
            query.is_some_and(|query| query.split('&').any(|parameter| parameter == "write=true"));
        UpstreamLocation::from_path(if is_for_write { "" } else { path }, query)
    }

    fn other_repositories(&self, location: &UpstreamLocation) -> Vec<String> {
        // Also check the package at the start of the path, which is where a registry looks. `subject` reads a tarball's package from the
        // end of the path, so the two may differ.
        let path = percent_decode(&location.path);
        let path = attested_package(&path)
            .or(NAMING_FOLDERS.iter().find_map(|folder| path.strip_prefix(folder)))
            .unwrap_or(&path);
        let leading_package =
            Some(package_of(path)).filter(|name| location.host.is_none() && is_package(name));
        leading_package.map(str::to_owned).into_iter().collect()
    }

    fn names_in_body(&self, path: &str) -> Option<BodyNames> {
        // `npm access grant`, `npm hook add` and `npm token create`.
        let has_name = path.starts_with("-/team/") && path.ends_with("/package")
            || path.starts_with("-/npm/v1/hooks/")
            || path == "-/npm/v1/tokens";
        has_name.then_some(|body| {
            let listed = body["packages"].as_array().into_iter().flatten();
            let names = listed.chain([&body["package"], &body["name"]]);
            names.filter_map(|name| Some(name.as_str()?.to_owned())).collect()
        })
    }

    fn other_subjects(&self, location: &UpstreamLocation) -> Vec<RequestedArtifact> {
        let path = percent_decode(&location.path);
        if path.starts_with(['-', '@'])
            || path.contains("/-/")
            || self.classify(&path, "").is_some()
        {
            return Vec::new();
        }
        if let Some((name, version)) = parse_unusual_tarball_path(&path) {
            return vec![RequestedArtifact::for_repository(name).with_version(version)];
        }
        // A document below a folder of the origin is passed on as it is, with all its versions and the origin's own links.
        let package = below_folders(&path, '/').find(|rest| is_package(rest));
        Vec::from_iter(package.map(RequestedArtifact::for_repository))
    }

    fn is_of_service(&self, path: &str) -> bool {
        let endpoint = path.strip_prefix("-/").and_then(|rest| rest.split('/').next());
        matches!(path, "" | "_session")
            || matches!(
                endpoint,
                Some("all" | "npm" | "org" | "ping" | "team" | "user" | "v1" | "whoami")
            )
    }

    fn refusal(&self, _path: &str, message: &str) -> Response<String> {
        forbidden(ACCEPT_FULL, serde_json::json!({ "error": message }).to_string())
    }

    fn whoami(&self, path: &str, user: &str) -> Option<Response<String>> {
        (path == "-/whoami").then(|| {
            no_store_response(ACCEPT_FULL, serde_json::json!({ "username": user }).to_string())
        })
    }

    fn stand_in(&self, path: &str, _url: &str) -> Option<Response<String>> {
        // pnpm then takes the date from the package's document. After another error, it would first retry for a minute.
        if path.starts_with(ATTESTATIONS_FOLDER) {
            return Some(self.absence(path, "no attestation of this version is stored"));
        }
        (path == "-/ping").then(|| no_store_response(ACCEPT_FULL, "{}".to_owned()))
    }

    fn read_only_post<'a>(&self, path: &'a str) -> Option<ReadOnlyPost<'a>> {
        let endpoint = path.strip_prefix("-/npm/v1/security/")?;
        matches!(endpoint, "advisories/bulk" | "audits" | "audits/quick")
            .then_some(ReadOnlyPost::Plain)
    }

    fn classify(&self, path: &str, accept: &str) -> Option<Resource> {
        let path = percent_decode(path);
        if parse_tarball_path(&path).is_some() || is_named_by_hash(&path) {
            return Some(Resource::package());
        }
        if attested_package(&path).is_some() {
            // The rules for versions do not see this path, so the route's credentials must not open it.
            return Some(Resource { is_guessed: true, ..Resource::index(None) });
        }
        let segment_count = path.split('/').count() - usize::from(path.starts_with('@'));
        // Exclude CouchDB endpoints such as `_session` and `_users`. No package name starts with an underscore.
        let is_document = matches!(segment_count, 1 | 2)
            && !path.starts_with(['_', '.'])
            && path.split('/').all(|segment| !matches!(segment, "" | "-"));
        is_document.then(|| {
            document_resource(if accept.contains(ABBREVIATED_TYPE) {
                ACCEPT_ABBREVIATED
            } else {
                ACCEPT_FULL
            })
        })
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        crate::preset::semantic_version_keys(version)
    }

    fn package_folder(&self, location: &UpstreamLocation) -> Option<String> {
        Some(self.subject(location)?.repository + "/")
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let path = percent_decode(&location.path);
        if let Some((name, version)) = parse_tarball_path(&path) {
            return Some(
                RequestedArtifact::for_repository(name)
                    .with_version(version)
                    .with_file(file_name(&path)),
            );
        }
        if let Some(rest) = path.strip_prefix("download/").filter(|_| is_named_by_hash(&path)) {
            let version = rest.rsplit('/').nth(1)?;
            return Some(
                RequestedArtifact::for_repository(package_of(rest))
                    .with_version(version)
                    .with_file(file_name(rest)),
            );
        }
        let package_path = path.strip_prefix("-/package/").unwrap_or(&path);
        let package = Some(package_of(package_path)).filter(|name| is_package(name))?;
        let version = package_path[package.len()..].strip_prefix('/');
        let is_version = |segment: &&str| segment.starts_with(|first: char| first.is_ascii_digit());
        let version = version.filter(is_version).map(str::to_owned);
        Some(RequestedArtifact { version, ..RequestedArtifact::for_repository(package) })
    }

    fn repository_named(&self, input: &str) -> Option<String> {
        is_package(input).then(|| input.to_owned())
    }

    fn other_form(&self, accept: &str) -> Option<&'static str> {
        // Each format can replace the other, because the abbreviated metadata has everything that an installation needs.
        match accept {
            ACCEPT_ABBREVIATED => Some(ACCEPT_FULL),
            ACCEPT_FULL => Some(ACCEPT_ABBREVIATED),
            _ => None,
        }
    }

    fn identity(&self, path: &str) -> Option<String> {
        let (scope, name) = path.split_once("%2F")?;
        (scope.starts_with('@') && !scope.contains('/')).then(|| format!("{scope}/{name}"))
    }

    fn usual_spelling(&self, path: &str) -> Option<String> {
        (path.starts_with('@') && !path.contains("/-/")).then(|| path.replacen('/', "%2f", 1))
    }

    fn ties(&self, path: &str) -> Option<IndexRelations> {
        match parse_tarball_path(path) {
            Some((name, _)) => Some(IndexRelations::file(name)),
            None if is_named_by_hash(path) || path.starts_with(ATTESTATIONS_FOLDER) => None,
            None => Some(IndexRelations::index(package_of(path))),
        }
    }

    fn changed_by(&self, path: &str) -> Vec<String> {
        let path = percent_decode(path);
        // Under `-/`, only `-/package/` can change a package. The other endpoints handle logins and read-only queries such as `npm audit`.
        let package_path = Some(path.strip_prefix("-/package/").unwrap_or(&path));
        let package_path =
            package_path.filter(|package_path| !package_path.starts_with(['-', '_']));
        package_path.map(|package_path| package_of(package_path).to_owned()).into_iter().collect()
    }
}

/// The package, if a percent-decoded path is that of a version's attestations.
fn attested_package(path: &str) -> Option<&str> {
    let (package, version) = path.strip_prefix(ATTESTATIONS_FOLDER)?.rsplit_once('@')?;
    (is_package(package) && !version.contains('/')).then_some(package)
}

fn document_resource(accept: &'static str) -> Resource {
    Resource { accept, ..Resource::index(Some(Rewrite::Urls("tarball"))) }
}
