//! What the paths of a Maven repository mean.
use std::collections::BTreeSet;

use http::HeaderMap;

use super::paths::{
    METADATA, coordinates, is_alias, is_released, main_file_of, names_below_folders, split_checksum,
};
use super::rules::MetadataRules;
use super::{lock, metadata, packaging, plan, version};
use crate::client_setup::{ClientSetup, ClientToken};
use crate::digest::{Algorithm, Digest};
use crate::kind::RecordKind;
use crate::path::{file_name, parent, percent_decode};
use crate::preset::locks::reader::LockReader;
use crate::preset::{
    AddRows, Family, FetchStep, IndexInputs, NameDoubt, OpenStored, PackageKind, PlainFiles,
    Preset, PresetInfo, ReadDocuments, ReleaseRules, SelectError, UpstreamLocation, WantedVersion,
    WrittenDocuments, WrittenIndex, header, order_by_key, plain_version, versions_in,
};
use crate::releases::{IndexEntry, IndexPath, IndexReader, NewRow, Search, scan_document, text_of};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;
use crate::ties::{IndexRelations, PathAction};

#[derive(Debug)]
pub(crate) struct Maven;

impl PlainFiles for Maven {
    fn plan(
        &self,
        wanted: &WantedVersion<'_>,
        documents: &ReadDocuments,
    ) -> Result<FetchStep, SelectError> {
        plan::plan(wanted, documents)
    }

    fn find_rows(
        &self,
        paths: &BTreeSet<String>,
        _stored: &BTreeSet<String>,
        open: &mut OpenStored<'_>,
    ) -> AddRows {
        packaging::find_rows(paths, open)
    }

    fn written_index(&self, path: &str) -> Option<WrittenIndex> {
        metadata::index_of(path)
    }

    fn write(&self, index: &WrittenIndex, inputs: &IndexInputs<'_>) -> Option<WrittenDocuments> {
        metadata::write(index, inputs)
    }
}

impl PackageKind for Maven {
    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::Maven)
    }

    fn plain_files(&self) -> Option<&'static dyn PlainFiles> {
        Some(&Self)
    }

    fn is_metadata(&self, file: &str) -> bool {
        main_file_of(file).is_some()
    }

    fn locks(&self) -> &'static [LockReader] {
        lock::READERS
    }

    fn doubt_about(&self, name: &str) -> Option<NameDoubt> {
        if !name.contains([':', '*']) {
            return Some(NameDoubt::Impossible);
        }
        // Many names have the version of Scala after an underscore, or that of a standard before `api`.
        let is_last = |end: &str| !end.contains('_') && !end.ends_with("-api");
        versions_in(name, &['-', ':']).any(is_last).then_some(NameDoubt::HasVersion)
    }

    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        order_by_key(versions, |text| {
            let key = version::VersionKey::of(text);
            (key.is_release(), key)
        })
    }

    fn release_rules(&self) -> Option<&'static dyn ReleaseRules> {
        Some(&MetadataRules)
    }

    fn index_paths(&self, path: &str) -> Vec<IndexPath> {
        // Look up `.sha1` files only for releases. If a file can change, its checksum file may describe a different version.
        if !is_released(path) || main_file_of(path).is_some() {
            return Vec::new();
        }
        vec![IndexPath { path: format!("{path}.sha1"), resource: Resource::package() }]
    }

    fn index_reader(&self, path: &str) -> Option<IndexReader> {
        let reader = || {
            IndexReader::new(scan_document(|text, table| {
                table.add_row(&NewRow { digest: text_of(text), ..NewRow::default() });
            }))
        };
        path.strip_suffix(".sha1").map(|_| reader().with_digests(parse_sha1_file))
    }

    fn search_in(&self, index_path: &str, path: &str, _node_path: &str) -> Option<Search> {
        (index_path.strip_suffix(".sha1") == Some(path)).then(|| {
            Search::new(|table, _| Some(IndexEntry::new(None, table.rows().next()?.digest())))
        })
    }
}

impl Preset for Maven {
    fn about(&self) -> &'static PresetInfo {
        const {
            &PresetInfo {
                kept_headers: &["x-checksum-sha1", "x-checksum-md5"],
                ..PresetInfo::registry(
                    "maven",
                    "/maven/",
                    "`mvn dependency:list-repositories` prints it in a project",
                )
            }
        }
    }

    fn family(&self) -> Family {
        Family::Package(&Self)
    }

    fn client_setup(&self, url: &str, _token: ClientToken<'_>) -> ClientSetup {
        let address = format!(
            "in the <mirrors> of settings.xml: <mirror><id>straightway</id><mirrorOf>central</mirrorOf><url>{url}/</url></mirror>"
        );
        let login = "in the <servers> of settings.xml: <server><id>straightway</id><username>team</username><password>${env.TOKEN}</password></server>".to_owned();
        ClientSetup::manual(address, login)
    }

    fn package_folder(&self, location: &UpstreamLocation) -> Option<String> {
        let (folder, name) = location.path.rsplit_once('/')?;
        let is_in_version = !name.starts_with(METADATA) || folder.ends_with("-SNAPSHOT");
        let artifact = if is_in_version { folder.rsplit_once('/')?.0 } else { folder };
        coordinates(artifact).map(|_| format!("{artifact}/"))
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let path = percent_decode(&location.path);
        let (folder, name) = path.rsplit_once('/').filter(|_| !self.is_of_service(&path))?;
        let (folder, version) =
            folder.rsplit_once('/').filter(|(_, version)| !version.is_empty())?;
        let subject = RequestedArtifact::for_repository(coordinates(folder)?).with_version(version);
        if !name.contains('.') {
            return None;
        }
        // A signature counts as a file, because the node cannot compute it from another one.
        Some(if split_checksum(name).is_some() { subject } else { subject.with_file(name) })
    }

    fn split_name<'a>(&self, input: &'a str) -> (&'a str, Option<&'a str>) {
        let separator_index =
            input.find('@').or_else(|| input.match_indices(':').nth(1).map(|(index, _)| index));
        separator_index.map_or((input, None), |index| (&input[..index], Some(&input[index + 1..])))
    }

    fn repository_named(&self, input: &str) -> Option<String> {
        let is_valid_part = |part: &str| !part.is_empty() && !part.contains('/');
        input.split(':').all(is_valid_part).then(|| input.to_owned())
    }

    fn name_form(&self) -> String {
        "maven:GROUP:ARTIFACT or maven:GROUP:ARTIFACT:VERSION".into()
    }

    fn other_repositories(&self, location: &UpstreamLocation) -> Vec<String> {
        // The path does not show whether `maven-metadata.xml` belongs to an artifact or a group, so treat its folder as a possible
        // artifact.
        let path = percent_decode(&location.path);
        let folder = path.rsplit_once('/').filter(|(_, name)| name.starts_with(METADATA));
        folder.and_then(|(folder, _)| coordinates(folder)).into_iter().collect()
    }

    fn other_names(&self, repository: &str) -> Vec<String> {
        names_below_folders(repository)
    }

    fn is_floating(&self, path: &str) -> bool {
        let folder = path.rsplit('/').nth(1);
        folder.is_some_and(|it| is_alias(&percent_decode(it))) && !self.is_of_service(path)
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        let key = plain_version(version).map(|version| version::VersionKey::of(&version));
        Vec::from_iter(key.map(|key| key.to_string()))
    }

    fn is_of_service(&self, path: &str) -> bool {
        file_name(path).starts_with(METADATA)
            || ["archetype-catalog.xml", ".index/", ".meta/"]
                .iter()
                .any(|prefix| path.starts_with(prefix))
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        // Treat `maven-metadata.xml` as an index, which is not verified against a checksum. Repositories regenerate this file, and its
        // checksum can lag behind.
        if file_name(path) == METADATA {
            return Some(Resource::index(None));
        }
        file_name(path)
            .contains('.')
            .then(|| if is_released(path) { Resource::package() } else { Resource::mutable_file() })
    }

    fn ties(&self, path: &str) -> Option<IndexRelations> {
        if is_released(path) {
            return None;
        }
        let Some(main_file) = main_file_of(path) else {
            return Some(IndexRelations::index(path));
        };
        let is_computed = file_name(main_file) == METADATA && split_checksum(path).is_some();
        Some(IndexRelations {
            duty: is_computed.then_some(PathAction::ComputeChecksum),
            ..IndexRelations::file(main_file)
        })
    }

    fn checksum(&self, path: &str, index: &[u8]) -> Option<String> {
        split_checksum(path).map(|(_, algorithm)| algorithm.hex_of(index))
    }

    fn changed_by(&self, path: &str) -> Vec<String> {
        let folder = parent(path);
        let name = file_name(path);
        vec![match name {
            _ if name.starts_with(METADATA) => folder.to_owned(),
            // Invalidate the artifact's whole folder, because the repository may automatically add an uploaded version to the artifact's
            // `maven-metadata.xml`.
            _ if name.is_empty() || name.contains('.') => {
                parent(folder.trim_end_matches('/')).to_owned()
            }
            _ => String::new(),
        }]
    }

    fn promised_digest(&self, headers: &HeaderMap) -> Option<Digest> {
        let digest_from_header =
            |name, algorithm| Digest::from_hex(algorithm, header(headers, name)?);
        digest_from_header("x-checksum-sha256", Algorithm::Sha256)
            .or_else(|| digest_from_header("x-checksum-sha1", Algorithm::Sha1))
    }
}

/// Tries every word, because a `.sha1` file may have the file name before or after the digest.
fn parse_sha1_file(text: &str) -> Option<Digest> {
    text.split_whitespace().find_map(|word| Digest::from_hex(Algorithm::UploadedSha1, word))
}
