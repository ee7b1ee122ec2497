//! The preset for Debian package repositories. apt itself verifies packages against the signed index.
use super::file_names::{PACKAGE_EXTENSIONS, package_and_version};
use super::paths::is_release;
use super::{lock, version};
use crate::client_setup::{ClientSetup, ClientToken};
use crate::digest::{Algorithm, Digest, is_hex};
use crate::path::{file_name, parent, percent_decode};
use crate::preset::locks::reader::LockReader;
use crate::preset::{
    Family, NameDoubt, PackageKind, PlainFiles, Preset, PresetInfo, UpstreamLocation,
    has_extension, plain_version, versions_in,
};
use crate::record::RecordKind;
use crate::releases::{
    IndexEntry, IndexReader, NewRow, RowScanner, Search, scan_file_prefix, scan_lines, text_of,
};
use crate::resource::{FreshnessClass, Resource};
use crate::subject::RequestedArtifact;
use crate::ties::{IndexRelations, IndexedFile, PathAction};

/// File name prefixes of apt's index lists.
const INDEX_PREFIXES: [&str; 6] =
    ["Packages", "Sources", "Contents-", "Translation-", "Components-", "Commands-"];
const COMPRESSION_SUFFIXES: [&str; 7] = [".xz", ".gz", ".zst", ".bz2", ".lzma", ".lz4", ""];
/// The name of the [`IndexRelations`] group that associates package files with the indexes that may list them. All packages share one group,
/// because a package's path does not say which suites list it.
const POOL_FAMILY: &str = "";
/// Maximum folder depth between a `Release` file and a file that it lists.
const MAX_DEPTH: usize = 4;
const MAX_INDEXED_FILES: usize = 4096;
const MAX_NAME_BYTES: usize = 256;

#[derive(Debug)]
pub(crate) struct Apt;

impl PackageKind for Apt {
    fn index_reader(&self, path: &str) -> Option<IndexReader> {
        Some(IndexReader::new(match file_name(path) {
            "Packages" => scan_file_prefix(false, scan_packages()),
            "Packages.gz" => scan_file_prefix(true, scan_packages()),
            _ => scan_release(),
        }))
    }

    fn search_in(&self, index_path: &str, path: &str, _node_path: &str) -> Option<Search> {
        let name = file_name(index_path);
        if self.classify(path, "")?.class == FreshnessClass::Immutable {
            return matches!(name, "Packages" | "Packages.gz")
                .then(|| search_packages(index_path, path));
        }
        let member =
            path.strip_prefix(parent(index_path)).filter(|member| *member != "Release.gpg")?;
        let member = percent_decode(member).into_owned();
        Some(Search::new(move |table, _| {
            Some(IndexEntry::new(None, table.rows_with_key(&member).next()?.digest()))
        }))
    }

    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::Apt)
    }

    fn locks(&self) -> &'static [LockReader] {
        &[lock::READER]
    }

    fn plain_files(&self) -> Option<&'static dyn PlainFiles> {
        Some(&Self)
    }

    fn doubt_about(&self, name: &str) -> Option<NameDoubt> {
        if name.contains(['_', ':', '/']) || package_and_version(name).is_some() {
            return Some(NameDoubt::Impossible);
        }
        // Many names have two numbers, and those of kernels have three and a flavour.
        let is_whole =
            |end: &str| end.matches('.').count() >= 2 && !end.contains(char::is_alphabetic);
        versions_in(name, &['-']).any(is_whole).then_some(NameDoubt::HasVersion)
    }

    fn doubt_about_version(&self, _name: &str, version: &str) -> Option<NameDoubt> {
        (version.contains('_') || has_extension(version)).then_some(NameDoubt::HasFileName)
    }

    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        let mut order: Vec<_> = (0..versions.len()).collect();
        order.sort_by(|left, right| version::compare(versions[*left], versions[*right]));
        order
    }
}

impl Preset for Apt {
    fn about(&self) -> &'static PresetInfo {
        const { &PresetInfo::registry("apt", "/apt/", "`apt-cache policy` prints it") }
    }

    fn family(&self) -> Family {
        Family::Package(&Self)
    }

    fn client_setup(&self, url: &str, _token: ClientToken<'_>) -> ClientSetup {
        let address = format!("in apt's sources: URIs: {url}");
        let login = format!(
            "in /etc/apt/auth.conf.d/straightway.conf: machine {url} login team password TOKEN"
        );
        ClientSetup::manual(address, login)
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        // A file's name has no epoch.
        let version = version.split_once(':').map_or(version, |(_, rest)| rest);
        let exact = plain_version(version).map(|version| version::normalize(&version));
        // An advisory names the upstream version, and means all its revisions.
        let upstream = exact.as_ref().and_then(|it| Some(it.rsplit_once('-')?.0.to_owned()));
        exact.into_iter().chain(upstream).collect()
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let path = percent_decode(&location.path);
        let file = file_name(&path);
        let (package, version) = package_and_version(file)?;
        Some(RequestedArtifact::for_repository(&package).with_version(&version).with_file(file))
    }

    fn is_of_service(&self, path: &str) -> bool {
        let name = file_name(path);
        let is_list = ["InRelease", "Release", "Packages", "Sources", "Contents", "Translation"]
            .iter()
            .any(|prefix| name.starts_with(prefix));
        let is_key = matches!(name.rsplit('.').next(), Some("gpg" | "asc" | "key" | "pub"));
        let is_index = path.split('/').any(|folder| matches!(folder, "dists" | "by-hash"));
        (is_list || is_key || is_index)
            && !PACKAGE_EXTENSIONS.iter().any(|suffix| name.ends_with(suffix))
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        let name = Some(file_name(path)).filter(|name| !name.is_empty())?;
        if let Some((_, hash_path)) = path.split_once("/by-hash/")
            && name.len() >= 32
            && is_hex(name, name.len())
        {
            let algorithm = match hash_path.split('/').next()? {
                "SHA256" => Some(Algorithm::Sha256),
                "SHA512" => Some(Algorithm::Sha512),
                _ => None,
            };
            let digest = algorithm.and_then(|algorithm| Digest::from_hex(algorithm, name));
            return Some(Resource { digest, ..Resource::package() });
        }
        let is_in_pool = path.split('/').any(|folder| folder == "pool");
        let is_source = is_in_pool && (name.contains(".tar.") || name.contains(".diff."));
        // Outside `pool/`, treat a package as immutable only if its name has a version number, because vendors overwrite files such as
        // `NAME_current_amd64.deb`.
        let has_version = name
            .split('_')
            .nth(1)
            .is_some_and(|version| version.starts_with(|first: char| first.is_ascii_digit()));
        let is_package = is_source
            || (is_in_pool || has_version)
                && PACKAGE_EXTENSIONS.iter().any(|suffix| name.ends_with(suffix));
        Some(if is_package { Resource::package() } else { Resource::mutable_file() })
    }

    fn alternatives(&self, path: &str, _is_offline: bool) -> Vec<String> {
        if is_release(file_name(path)) {
            return ["InRelease", "Release"].map(|name| format!("{}{name}", parent(path))).into();
        }
        let with_suffixes =
            |stem: &str| Vec::from(COMPRESSION_SUFFIXES.map(|suffix| format!("{stem}{suffix}")));
        if let Some((folder, _)) = path.split_once("/by-hash/") {
            let list_name = if file_name(folder) == "source" { "Sources" } else { "Packages" };
            return with_suffixes(&format!("{folder}/{list_name}"));
        }
        let stem = [".diff/Index"]
            .into_iter()
            .chain(COMPRESSION_SUFFIXES)
            .find_map(|suffix| path.strip_suffix(suffix));
        let is_list =
            |stem: &&str| INDEX_PREFIXES.iter().any(|prefix| file_name(stem).starts_with(prefix));
        stem.filter(is_list).map_or_default(with_suffixes)
    }

    fn ties(&self, path: &str) -> Option<IndexRelations> {
        if self.classify(path, "")?.class == FreshnessClass::Immutable {
            return (!path.contains("/by-hash/")).then(|| IndexRelations::file(POOL_FAMILY));
        }
        let family = |folder: &str| format!("/{folder}");
        let name = file_name(path);
        if is_release(name) {
            let described_families =
                vec![POOL_FAMILY.to_owned(), family(parent(path)), path.to_owned()];
            return Some(IndexRelations {
                describes: described_families,
                duty: Some(PathAction::RefreshIndexedFiles),
                ..IndexRelations::default()
            });
        }
        if name == "Release.gpg" {
            return Some(IndexRelations::file(path.trim_end_matches(".gpg")));
        }
        let folders = std::iter::successors(Some(parent(path)), |folder| {
            folder.strip_suffix('/').map(parent)
        });
        let lists_packages = matches!(name.split('.').next(), Some("Packages" | "Sources"));
        Some(IndexRelations {
            describes: lists_packages.then(|| POOL_FAMILY.to_owned()).into_iter().collect(),
            belongs_to: folders.take(MAX_DEPTH + 1).map(family).collect(),
            duty: None,
        })
    }

    fn members(&self, path: &str, index: &[u8]) -> Vec<IndexedFile> {
        let is_safe_name = |name: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+@".contains(&byte);
            name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed) && !name.contains("..")
        };
        let lines = index.split(|byte| *byte == b'\n').filter_map(parse_release_line);
        let members = lines.filter(|(_, name)| is_safe_name(name) && !is_release(file_name(name)));
        let members = members.map(|(digest, name)| {
            let path = format!("{}{name}", parent(path));
            IndexedFile {
                by_hash: format!("{}by-hash/SHA256/{}", parent(&path), digest.hex()),
                path,
            }
        });
        members.take(MAX_INDEXED_FILES).collect()
    }
}

/// Makes rows by a file's path, with its SHA-256.
fn scan_release() -> RowScanner {
    scan_lines(|line, table| {
        if let Some((digest, path)) = parse_release_line(line) {
            table.add_row(&NewRow { key: path, digest: &digest.hex(), ..NewRow::default() });
        }
    })
}

/// Parses a ` HASH SIZE NAME` line of a `Release` file into the SHA-256 and the file name.
pub(super) fn parse_release_line(line: &[u8]) -> Option<(Digest, &str)> {
    let mut words = std::str::from_utf8(line.strip_prefix(b" ")?).ok()?.split_ascii_whitespace();
    let digest = Digest::from_hex(Algorithm::Sha256, words.next()?)?;
    Some((digest, words.nth(1)?.trim_start_matches("./")))
}

/// Creates a search for the SHA-256 of the package at `path` in the `Packages` file at `index_path`. A stanza matches if its `Filename` is
/// a suffix of `path`. `Filename` is relative to the repository URL in apt's sources, which the node does not know.
fn search_packages(index_path: &str, path: &str) -> Search {
    let index_path = format!("/{}", percent_decode(index_path));
    let path = format!("/{}", percent_decode(path));
    Search::new(move |table, _| {
        table.rows_with_key(file_name(&path)).find_map(|row| {
            let name = row.link()?;
            let root = path.strip_suffix(&name).filter(|root| root.ends_with('/'))?;
            // Check that the index and the package are in the same repository. Another repository on this origin may have a different file
            // with the same name.
            let relative_index = index_path.strip_prefix(root)?;
            let digest = row.digest()?;
            (relative_index.starts_with("dists/") || name.starts_with(parent(relative_index)))
                .then(|| IndexEntry::new(None, Some(digest)))
        })
    })
}

/// Makes rows by a package's file name, with its `Filename` and its SHA-256.
fn scan_packages() -> RowScanner {
    let mut path = String::new();
    let mut hex = String::new();
    scan_lines(move |line, table| {
        let field_value = |field: &[u8]| Some(text_of(line.strip_prefix(field)?.trim_ascii()));
        if let Some(value) = field_value(b"Filename:") {
            value.trim_start_matches("./").clone_into(&mut path);
        } else if let Some(value) = field_value(b"SHA256:") {
            value.clone_into(&mut hex);
        }
        let is_complete = !path.is_empty() && !hex.is_empty();
        if is_complete {
            table.add_row(&NewRow {
                key: file_name(&path),
                link: &path,
                digest: &hex,
                ..NewRow::default()
            });
        }
        if is_complete || line.trim_ascii().is_empty() {
            path.clear();
            hex.clear();
        }
    })
}
