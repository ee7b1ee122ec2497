//! npm registries.
use http::Response;

use super::table::{search_package, version_entry};
use crate::account::AccountRequest;
use crate::client_setup::{ClientSetting, ClientSetup, ClientToken, plain_http_authority};
use crate::digest::is_hex;
use crate::document::Rewrite;
use crate::lookup::{IndexLookup, Search, search_document};
use crate::path::{file_name, percent_decode};
use crate::preset::{
    Family, InstallRules, Origin, PackageKind, Preset, PresetInfo, UpstreamLocation, forbidden,
    no_store_response,
};
use crate::read_only::ReadOnlyPost;
use crate::record::RecordKind;
use crate::resource::Resource;
use crate::subject::RequestedArtifact;
use crate::ties::IndexRelations;

pub(crate) const ACCEPT_FULL: &str = "application/json";
const ABBREVIATED_TYPE: &str = "application/vnd.npm.install-v1+json";
const ACCEPT_ABBREVIATED: &str =
    "application/vnd.npm.install-v1+json; q=1.0, application/json; q=0.8, */*";

#[derive(Debug)]
pub(crate) struct Npm;

impl PackageKind for Npm {
    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::Npm)
    }

    fn installs(&self) -> Option<&'static dyn InstallRules> {
        Some(&Self)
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
            ClientSetting::NpmrcKey(key.clone()),
            ClientSetting::variable("pnpm_config__auth", pnpm_login.to_string()),
            ClientSetting::variable("NPM_MIRROR_TOKEN", token.text()),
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
        // `npm stage publish` uploads to a folder of its own.
        let path = path.strip_prefix("-/stage/package/").unwrap_or(&path);
        let leading_package =
            Some(package_of(path)).filter(|name| location.host.is_none() && is_package(name));
        leading_package.map(str::to_owned).into_iter().collect()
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

    fn account_request(&self, path: &str) -> Option<AccountRequest> {
        AccountRequest::of_npm(path)
    }

    fn ping(&self, path: &str) -> Option<Response<String>> {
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

    fn lookups(&self, path: &str, _node_path: &str) -> Vec<IndexLookup> {
        let Some((name, version)) = parse_tarball_path(&percent_decode(path)) else {
            return Vec::new();
        };
        let package = name.replace('/', "%2f");
        vec![
            IndexLookup {
                path: format!("{package}/{version}"),
                resource: document_resource(ACCEPT_FULL),
                search: search_document(|document, _| version_entry(document)),
            },
            // Fall back to the whole package's metadata, because some registries have no per-version document.
            IndexLookup {
                path: package,
                resource: document_resource(ACCEPT_ABBREVIATED),
                search: search_package(tarball_name(&name, &version)),
            },
        ]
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
            None => (!is_named_by_hash(path)).then(|| IndexRelations::index(package_of(path))),
        }
    }

    fn search_in(&self, _index_path: &str, path: &str, _node_path: &str) -> Option<Search> {
        parse_tarball_path(path)
            .map(|(name, version)| search_package(tarball_name(&name, &version)))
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

/// Returns the package name (`NAME` or `@SCOPE/NAME`) at the start of a percent-decoded path.
fn package_of(path: &str) -> &str {
    let mut slashes = path.match_indices('/');
    slashes.nth(usize::from(path.starts_with('@'))).map_or(path, |(end, _)| &path[..end])
}

/// Whether this is `NAME` or `@SCOPE/NAME`.
pub(crate) fn is_package(name: &str) -> bool {
    let is_valid_part = |part: &str| !part.is_empty() && !part.contains(['/', '@']);
    match name.strip_prefix('@') {
        Some(scoped) => scoped.split_once('/').is_some_and(|(scope, name)| {
            is_valid_part(scope) && is_valid_part(name) && !matches!(name, "." | "..")
        }),
        None => is_valid_part(name) && name != "-" && !name.starts_with(['_', '.']),
    }
}

/// The usual file name of a version's tarball.
pub(crate) fn tarball_name(package: &str, version: &str) -> String {
    format!("{}-{version}.tgz", file_name(package))
}

fn document_resource(accept: &'static str) -> Resource {
    Resource { accept, ..Resource::index(Some(Rewrite::Urls("tarball"))) }
}

/// Whether `path` is a GitHub Packages tarball path, `download/@SCOPE/NAME/VERSION/HASH`.
fn is_named_by_hash(path: &str) -> bool {
    matches!(path.split('/').collect::<Vec<_>>()[..],
        ["download", scope, _, _, hash] if scope.starts_with('@') && (is_hex(hash, 40) || is_hex(hash, 64)))
}

/// Parses a tarball path, `…/[@SCOPE/]NAME/-/NAME-VERSION.tgz`, into the package name and version.
pub(crate) fn parse_tarball_path(path: &str) -> Option<(String, String)> {
    let (package_path, file) = path.rsplit_once("/-/")?;
    let mut segments = package_path.rsplit('/');
    let unscoped_name = segments.next()?;
    let version =
        file_name(file).strip_suffix(".tgz")?.strip_prefix(unscoped_name)?.strip_prefix('-')?;
    let name = match segments.next() {
        Some(scope) if scope.starts_with('@') => format!("{scope}/{unscoped_name}"),
        _ => unscoped_name.to_owned(),
    };
    // Allow only safe characters, because the name and version are used to build request paths.
    let is_safe_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"@/-_.+~!*'()".contains(&byte);
    (version.starts_with(|first: char| first.is_ascii_digit())
        && name.bytes().chain(version.bytes()).all(is_safe_byte))
    .then(|| (name, version.to_owned()))
}
