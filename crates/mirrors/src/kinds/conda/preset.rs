//! The preset for conda channels. Package digests are not verified, because the index that lists them is too large to search for each
//! package.
use super::paths::PackageFileName;
use crate::client_setup::{ClientSetting, ClientSetup, ClientToken};
use crate::digest::{Algorithm, Digest};
use crate::document::RepodataFormat;
use crate::kind::RecordKind;
use crate::path::{below_folders, file_name, parent, percent_decode};
use crate::preset::locks::reader::LockReader;
use crate::preset::{
    Family, NameDoubt, PackageKind, PlainFiles, Preset, PresetInfo, UpstreamLocation, plain_version,
};
use crate::resource::Resource;
use crate::subject::RequestedArtifact;
use crate::ties::IndexRelations;

/// File name suffixes of conda's index formats, in the order in which clients try them.
const INDEX_SUFFIXES: [&str; 4] = ["_shards.msgpack.zst", ".json.zst", ".json.bz2", ".json"];

/// Path fragments that identify a conda channel URL.
const CHANNEL_PATH_MARKERS: [&str; 9] = [
    "/noarch/",
    "/linux-64/",
    "/linux-aarch64/",
    "/osx-64/",
    "/osx-arm64/",
    "/win-64/",
    "/repodata",
    "/channeldata",
    ".conda",
];

#[derive(Debug)]
pub(crate) struct Conda;

impl PackageKind for Conda {
    fn stored_kind(&self) -> Option<RecordKind> {
        Some(RecordKind::Conda)
    }

    fn locks(&self) -> &'static [LockReader] {
        super::lock::READERS
    }

    fn plain_files(&self) -> Option<&'static dyn PlainFiles> {
        Some(&Self)
    }

    fn doubt_about(&self, name: &str) -> Option<NameDoubt> {
        let has_platform =
            CHANNEL_PATH_MARKERS.iter().any(|it| it.ends_with('/') && name.contains(it));
        if has_platform { Some(NameDoubt::Impossible) } else { NameDoubt::about(name) }
    }

    fn doubt_about_version(&self, _name: &str, version: &str) -> Option<NameDoubt> {
        version.contains('-').then_some(NameDoubt::HasFileName)
    }

    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        super::version::order(versions)
    }

    /// The token follows `/t/`. A URL that does not look like conda's has none, because `/t/` can also be an ordinary folder, as in
    /// Debian's pool.
    fn split_at_token<'a>(&self, url: &'a str) -> Option<(&'a str, &'a str)> {
        let (before, rest) = url.split('?').next()?.split_once("/t/")?;
        let (token, after) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let is_conda_url = before.contains("conda")
            || CHANNEL_PATH_MARKERS.into_iter().any(|marker| after.contains(marker));
        let start = before.len() + "/t/".len();
        (is_conda_url && !token.is_empty()).then(|| (&url[..start], &url[start + token.len()..]))
    }
}

impl Preset for Conda {
    fn about(&self) -> &'static PresetInfo {
        const {
            &PresetInfo::registry(
                "conda",
                "/conda/",
                "`conda config --show channel_alias` prints it",
            )
        }
    }

    fn family(&self) -> Family {
        Family::Package(&Self)
    }

    fn client_setup(&self, url: &str, token: ClientToken<'_>) -> ClientSetup {
        let aliases = |url: &str| {
            let names = ["CONDA_CHANNEL_ALIAS", "MAMBA_CHANNEL_ALIAS"];
            ClientSetting::Variables(names.map(|name| (name, url.to_owned())).into())
        };
        ClientSetup {
            address: vec![
                aliases(url),
                ClientSetting::Manual(format!("in pixi.toml: channels = [\"{url}/CHANNEL\"]")),
            ],
            login: vec![
                aliases(&token.in_url(url)),
                ClientSetting::Manual(format!("pixi auth login {url} --token \"$TOKEN\"")),
            ],
            ca_variables: &["CONDA_SSL_VERIFY", "MAMBA_SSL_VERIFY", "SSL_CERT_FILE"],
        }
    }

    fn ties(&self, path: &str) -> Option<IndexRelations> {
        let name = file_name(path);
        if [".conda", ".tar.bz2"].iter().any(|suffix| name.ends_with(suffix)) {
            return Some(IndexRelations::file(parent(path)));
        }
        name.contains("repodata").then(|| IndexRelations::index(parent(path)))
    }

    fn repodata_format(&self, path: &str) -> Option<RepodataFormat> {
        use RepodataFormat::{Bzip2, Json, Shards, Zstd};
        let name = Some(file_name(path)).filter(|name| name.contains("repodata"))?;
        let mut formats = INDEX_SUFFIXES.into_iter().zip([Shards, Zstd, Bzip2, Json]);
        formats.find_map(|(suffix, format)| name.ends_with(suffix).then_some(format))
    }

    fn split_channel<'a>(&self, name: &'a str) -> Option<(&'a str, &'a str)> {
        name.rsplit_once('/')
    }

    fn alternatives(&self, path: &str, _is_offline: bool) -> Vec<String> {
        // Clients try `.jlap` right after the sharded index (position 0), so both have the same fallbacks. It is never a fallback itself,
        // because it contains only patches.
        let mut formats = INDEX_SUFFIXES.into_iter().enumerate().chain([(0, ".jlap")]);
        let requested_format = formats.find_map(|(index, suffix)| {
            Some((file_name(path).strip_suffix(suffix)?, &INDEX_SUFFIXES[index + 1..]))
        });
        let fallbacks = match requested_format {
            Some((stem @ "current_repodata", suffixes)) => {
                vec![(stem, suffixes), ("repodata", &INDEX_SUFFIXES[1..])]
            }
            Some((stem, suffixes)) if stem.starts_with("repodata") => vec![(stem, suffixes)],
            _ => Vec::new(),
        };
        let folder = parent(path);
        fallbacks
            .into_iter()
            .flat_map(|(stem, suffixes)| {
                suffixes.iter().map(move |suffix| format!("{folder}{stem}{suffix}"))
            })
            .collect()
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let path = percent_decode(&location.path);
        let mut segments: Vec<_> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        let file = segments.pop()?;
        // Below an index's path, the node redirects to its base URL.
        segments.pop_if(|folder| self.repodata_format(folder).is_some());
        let platform = segments.pop().unwrap_or_default();
        let PackageFileName { package, version, .. } = PackageFileName::parse(file)?;
        let channel = match &segments[..] {
            ["t", _, channel @ ..] | channel => channel,
        };
        let channel = channel.split(|segment| *segment == "label").next()?;
        let subject = RequestedArtifact::for_repository(
            [channel, &[package]].concat().join("/").to_ascii_lowercase(),
        );
        Some(subject.with_version(version).with_file(format!("{platform}/{file}")))
    }

    fn other_names(&self, repository: &str) -> Vec<String> {
        below_folders(repository, '/').map(str::to_owned).collect()
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        Vec::from_iter(plain_version(version).map(|version| super::version::normalize(&version)))
    }

    fn short_name<'a>(&self, repository: &'a str) -> Option<&'a str> {
        repository.rsplit_once('/').map(|(_, package)| package)
    }

    fn name_form(&self) -> String {
        "conda:PACKAGE or conda:CHANNEL/PACKAGE, with @VERSION if need be".into()
    }

    fn is_of_service(&self, path: &str) -> bool {
        [".json", ".json.zst", ".json.bz2", ".jlap", ".msgpack.zst"]
            .iter()
            .any(|suffix| path.ends_with(suffix))
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        // Do not cache `t/TOKEN/CHANNEL/…`, because the secret token would become part of the cache key.
        if path.starts_with("t/") && path.split('/').count() > 3 {
            return None;
        }
        let name = file_name(path);
        // An index shard is named by its hash, so it is immutable and can be cached like a package.
        if let Some(stem) = name.strip_suffix(".msgpack.zst")
            && let Some(digest) = Digest::from_hex(Algorithm::Sha256, stem)
        {
            return Some(Resource { digest: Some(digest), ..Resource::package() });
        }
        Some(match name.rsplit_once('.')? {
            (_, "conda") => Resource::package(),
            (stem, "bz2") if stem.rsplit('.').next() == Some("tar") => Resource::package(),
            (_, "json") => Resource::index(None),
            _ => Resource::mutable_file(),
        })
    }
}
