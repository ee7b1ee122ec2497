//! The preset for Go module proxies, including the checksum database that they proxy. The `go` command verifies the unpacked files itself.
use super::checksum_database::{self, is_database_path};
use super::lock;
use super::paths::{begins_with_host, extension_of, unescape};
use super::rules::ModuleListRules;
use super::versions::{fits_module, is_canonical, rank};
use crate::client_setup::{ClientSetting, ClientSetup, ClientToken};
use crate::kind::RecordKind;
use crate::path::{below_folders, percent_decode};
use crate::preset::locks::reader::LockReader;
use crate::preset::{
    Family, NameDoubt, PackageKind, PlainFiles, Preset, PresetInfo, ReleaseRules, UpstreamLocation,
    has_extension, order_by_key,
};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;

/// Maximum number of parent paths that are tried as the module containing a package.
const MAX_PARENTS: usize = 16;

#[derive(Debug)]
pub(crate) struct Go;

impl PackageKind for Go {
    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::Go)
    }

    fn locks(&self) -> &'static [LockReader] {
        &[lock::READER]
    }

    fn plain_files(&self) -> Option<&'static dyn PlainFiles> {
        Some(&Self)
    }

    fn is_metadata(&self, file: &str) -> bool {
        extension_of(file) != "zip"
    }

    fn doubt_about(&self, name: &str) -> Option<NameDoubt> {
        let has_host = begins_with_host(name) || name.contains('*');
        // `...` is the wildcard of the `go` command, and `!` is only in the paths of a proxy.
        let is_possible = has_host && !name.contains("...") && !name.contains('!');
        if is_possible { NameDoubt::about(name) } else { Some(NameDoubt::Impossible) }
    }

    fn doubt_about_version(&self, name: &str, version: &str) -> Option<NameDoubt> {
        if has_extension(version) {
            return Some(NameDoubt::HasFileName);
        }
        (!name.contains('*') && !fits_module(version, name)).then_some(NameDoubt::ForeignVersion(
            "write MODULE/vN@vN.X.Y from v2 on, or end the version in +incompatible if go.mod does",
        ))
    }

    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        order_by_key(versions, rank)
    }

    fn release_rules(&self) -> Option<&'static dyn ReleaseRules> {
        Some(&ModuleListRules)
    }
}

impl Preset for Go {
    fn about(&self) -> &'static PresetInfo {
        const { &PresetInfo::registry("go", "/go/", "it is the first URL that `go env GOPROXY` prints") }
    }

    fn family(&self) -> Family {
        Family::Package(&Self)
    }

    fn client_setup(&self, url: &str, token: ClientToken<'_>) -> ClientSetup {
        ClientSetup {
            address: vec![ClientSetting::variable("GOPROXY", url)],
            login: vec![ClientSetting::variable("GOPROXY", token.in_url(url))],
            ca_variables: &["SSL_CERT_FILE"],
        }
    }

    fn usual_spelling(&self, path: &str) -> Option<String> {
        Some(path.replace('!', "%21"))
    }

    fn is_unambiguous(&self, _raw_path: &str) -> bool {
        // Trust a 404 even if the path contains `+`. The `go` command never percent-encodes the `+` in `+incompatible`, and it needs the
        // cached 404s to work offline.
        true
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        crate::preset::semantic_version_keys(version)
    }

    fn package_folder(&self, location: &UpstreamLocation) -> Option<String> {
        location.path.split_once("/@").map(|(module, _)| format!("{module}/@"))
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let path = percent_decode(&location.path);
        let parse_latest = || Some((path.strip_suffix("/@latest")?, ""));
        let (module, name) = path.split_once("/@v/").or_else(parse_latest)?;
        let subject = RequestedArtifact::for_repository(self.repository_named(&unescape(module))?);
        let Some((version, extension)) = name.rsplit_once('.') else { return Some(subject) };
        let version = unescape(version);
        let is_file =
            extension == "zip" || matches!(extension, "mod" | "info") && is_canonical(&version);
        let subject = subject.with_version(version);
        // The name stays escaped, because a record finds a file by appending its name to the folder.
        Some(if is_file { subject.with_file(name) } else { subject })
    }

    fn other_names(&self, repository: &str) -> Vec<String> {
        below_folders(repository, '/')
            .filter(|it| begins_with_host(it))
            .map(str::to_owned)
            .collect()
    }

    fn alternatives(&self, path: &str, is_offline: bool) -> Vec<String> {
        // The `go` command finds a package's module by trying each prefix of the package's path, so the alternatives are the parent paths.
        let Some((package, document)) = path.split_once("/@") else { return Vec::new() };
        if !is_offline
            || !matches!(document.rsplit(['.', '/']).next(), Some("info" | "list" | "latest"))
        {
            return Vec::new();
        }
        let parents = package.match_indices('/').take(MAX_PARENTS);
        parents.map(|(end, _)| format!("{}/@{document}", &package[..end])).collect()
    }

    fn is_of_service(&self, path: &str) -> bool {
        is_database_path(path)
    }

    fn relayed_from(&self, path: &str) -> Option<UpstreamLocation> {
        checksum_database::own_location(path)
    }

    fn name_form(&self) -> String {
        "go:MODULE or go:MODULE@VERSION".into()
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        if is_database_path(path) {
            return checksum_database::classify(&percent_decode(path));
        }
        let path = percent_decode(path);
        let Some((_, name)) = path.split_once("/@v/") else {
            return path.ends_with("/@latest").then(|| Resource::index(None));
        };
        match name.rsplit_once('.') {
            Some((version, "info" | "mod" | "zip")) if is_canonical(version) => {
                Some(Resource::package())
            }
            Some((_, "info" | "mod" | "zip")) => Some(Resource::mutable_file()),
            _ => (name == "list").then(|| Resource::index(None)),
        }
    }
}
