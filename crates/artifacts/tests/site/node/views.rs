//! What clients and operators can see of a node.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use http::Request;
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, HOST, LINK};
use http::request::Parts;
use straightway_mirrors::HubRepository;
use straightway_proxy::PublicUrl;
use straightway_proxy::key::ResponseKey;

use super::routes::NODE_HOST;
use super::start::Node;
use crate::world::catalog::{Repository, Tag, Version};

/// A row of `ls`, which `stat` shows too.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ListedVersion {
    pub(crate) is_kept: bool,
    pub(crate) is_complete: bool,
    pub(crate) has_default_tag: bool,
}

/// The reasons of a node's health that are about keeps.
#[derive(Debug, Default)]
pub(crate) struct KeepHealth {
    /// The versions that have lost files.
    pub(crate) losses: BTreeSet<Version>,
    /// The versions that lack replicas, with whether that is for lack of room.
    pub(crate) shortages: BTreeMap<Version, bool>,
    /// Whether the start has found another ledger than it expected.
    pub(crate) misses_ledger: bool,
}

impl Node {
    /// The body of a file at a path of the service. The error is the status, or 0 if the body is cut off.
    pub(crate) async fn download(
        &self,
        repository: Repository,
        path: &str,
        login: Option<&str>,
    ) -> Result<Vec<u8>, u16> {
        Ok(self.pieces(repository, path, login).await?.concat())
    }

    /// As [`Self::download`], for a path of the node.
    pub(crate) async fn download_at(&self, path: &str) -> Result<Vec<u8>, u16> {
        // The paths of an image are the same at the node.
        self.download(Repository::Image, path, None).await
    }

    /// As [`Self::download`], with the very buffers that the node sends.
    pub(crate) async fn pieces(
        &self,
        repository: Repository,
        path: &str,
        login: Option<&str>,
    ) -> Result<Vec<Bytes>, u16> {
        self.pieces_for(self.client_request(repository, path, login)).await
    }

    /// The same for any request.
    pub(crate) async fn pieces_for(&self, parts: Parts) -> Result<Vec<Bytes>, u16> {
        let response = self.get_as_client(parts).await.ok_or(404_u16)?;
        if response.status() != 200 {
            return Err(response.status().as_u16());
        }
        response.into_body().try_collect().await.map_err(|_| 0)
    }

    /// Whether a client gets the list of a model's files to its last page.
    pub(crate) async fn lists_files(&self, version: Version, login: Option<&str>) -> bool {
        let repository = version.repository;
        let path = HubRepository::from_name(repository.path()).list_path(version.revision());
        let mut next_path = Some(format!("/{path}"));
        let mut entries = 0;
        while let Some(path) = next_path {
            let response = self.get_as_client(self.client_request(repository, &path, login)).await;
            let Some(response) = response.filter(|response| response.status() == 200) else {
                return false;
            };
            let link = response.headers().get(LINK).and_then(|link| link.to_str().ok());
            next_path =
                link.and_then(|link| Some(link[link.find("/api/")?..link.find('>')?].to_owned()));
            let pieces: Vec<Bytes> = response.into_body().try_collect().await.unwrap_or_default();
            let page = serde_json::from_slice::<Vec<serde_json::Value>>(&pieces.concat());
            entries += page.map_or(0, |page| page.len());
        }
        entries == version.files().len()
    }

    /// The very buffer in which a client that accepts gzip gets the document of the package.
    pub(crate) async fn compressed_page(&self, public_url: Option<&str>) -> Bytes {
        let mut parts =
            self.client_request(Repository::Package, &Repository::Package.tag_path(), None);
        parts.headers.insert(ACCEPT_ENCODING, "gzip".parse().expect("a value"));
        if let Some(url) = public_url {
            parts.extensions.insert(Arc::new(url.parse::<PublicUrl>().expect("a URL")));
        }
        let response = self.get_as_client(parts).await.expect("a route");
        assert_eq!(response.headers()["content-encoding"], "gzip");
        response.into_body().try_next().await.expect("a page").expect("a buffer")
    }

    /// The number of `Cache-Status` lines that a client gets with the document of the package.
    pub(crate) async fn status_lines_of_page(&self) -> usize {
        let parts = self.client_request(Repository::Package, &Repository::Package.tag_path(), None);
        let (head, body) = self.get_as_client(parts).await.expect("a route").into_parts();
        body.try_collect::<Vec<_>>().await.expect("a page");
        head.headers.get_all("cache-status").iter().count()
    }

    /// Whether the thread would answer such a download without a lookup.
    pub(crate) fn remembers(
        &self,
        repository: Repository,
        path: &str,
        login: Option<&str>,
    ) -> bool {
        self.proxy.find_hot(&self.client_request(repository, path, login), false).is_some()
    }

    /// The answer of `ls` for a repository.
    pub(crate) async fn list(
        &self,
        repository: Repository,
    ) -> Result<BTreeMap<Version, ListedVersion>, String> {
        let name = repository.name().parse().expect("a name");
        let kept = self.artifacts.keeps.status.versions();
        let (found, _) =
            self.artifacts.finder.find(&name).await.map_err(|error| error.to_string())?;
        let rows = found.iter().filter_map(|artifact| {
            let is_this =
                |version: &Version| artifact.revision.as_deref() == Some(version.revision());
            let is_kept = kept.until_ms(artifact).is_some();
            let mut tags = artifact.pointers.iter().chain(&artifact.fallback_for);
            let has_default_tag = tags.any(|tag| tag == repository.tag_name(Tag::Default));
            let row =
                ListedVersion { is_kept, is_complete: artifact.is_complete(), has_default_tag };
            Some((repository.versions().find(is_this)?, row))
        });
        Ok(rows.collect())
    }

    /// Drops all responses behind the ledger's back.
    pub(crate) async fn lose_responses(&self) {
        self.disks
            .purge(straightway_cache::Purge::Prefix("http".to_owned()))
            .await
            .expect("a purge");
    }

    /// The number of versions of `name` that `ls` shows as lost.
    pub(crate) async fn count_lost(&self, name: &str) -> usize {
        let name = name.parse().expect("a name");
        let (found, _) = self.artifacts.finder.find(&name).await.expect("a list");
        found.iter().filter(|artifact| artifact.lost_file_count() > 0).count()
    }

    /// Whether a scan of the inventory, which begins with `pause`, ends in time and with the answers of all members.
    pub(crate) async fn scans_all(&self, pause: impl FnOnce() + Send + 'static) -> bool {
        let name = Repository::Model.name().parse().expect("a name");
        let scan = self.artifacts.finder.with_inventory(move |inventory| {
            pause();
            inventory.for_each_artifact(&name, drop)
        });
        scan.await.is_ok_and(|((), missing_members)| missing_members.is_empty())
    }

    /// What an offline S3 listing learns about a file. `None` fails the listing.
    pub(crate) async fn can_serve(&self, repository: Repository, path: &str) -> Option<bool> {
        let request =
            self.proxy_request(self.client_request(repository, path, None)).expect("a route");
        self.proxy.can_serve(&request).await
    }

    pub(crate) fn health(&self) -> KeepHealth {
        let keeps = &self.artifacts.keeps.status;
        let shortages = keeps.shortages().into_iter();
        KeepHealth {
            misses_ledger: self.artifacts.confirmer.unexpected_ledger().is_some(),
            losses: keeps.losses().iter().filter_map(|loss| Version::named(&loss.name)).collect(),
            shortages: shortages
                .filter_map(|(name, shortage)| Some((Version::named(&name)?, shortage.lacks_room)))
                .collect(),
        }
    }

    /// As [`KeepHealth::losses`], for versions of any kind.
    pub(crate) fn lost_names(&self) -> Vec<String> {
        self.artifacts.keeps.status.losses().iter().map(|loss| loss.name.clone()).collect()
    }

    pub(crate) fn oldest_check(&self) -> Duration {
        self.artifacts.keeps.status.oldest_check_age()
    }

    /// The damaged objects that it has found since its start.
    pub(crate) fn checksum_failures(&self) -> u64 {
        self.disks.stats().checksum_failures
    }

    /// The bytes that are safe from eviction, as `stat` shows them.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.disks.protected_bytes()
    }

    /// Whether its cache would spare a response under this key.
    pub(crate) fn protects(&self, key: &str) -> bool {
        self.disks.is_kept(key)
    }

    /// The most bytes that its cache takes.
    pub(crate) fn largest_possible(&self) -> u64 {
        self.disks.max_storable_bytes()
    }

    /// For each kept key with slices, the numbers of the bodies to which they belong.
    pub(crate) fn kept_sliced_bodies(&self) -> BTreeMap<String, BTreeSet<u64>> {
        let mut bodies = BTreeMap::<String, BTreeSet<u64>>::new();
        self.disks.for_each_key(&[String::new()], |key| {
            let key = ResponseKey::parse(key);
            bodies.entry(key.head.to_owned()).or_default().extend(key.sliced_body);
        });
        bodies.retain(|head, numbers| !numbers.is_empty() && self.disks.is_kept(head));
        bodies
    }

    /// The keys of all stored responses.
    pub(crate) async fn response_keys(&self) -> Vec<String> {
        let mut walk = self.disks.walk_prefix("http", 0).await;
        let mut keys = Vec::new();
        while let Some(meta) = walk.next().await {
            keys.push(meta.expect("a sound object").key);
        }
        keys
    }

    /// The keys of all stored slices, which lists leave out.
    pub(crate) fn slice_keys(&self) -> Vec<String> {
        let mut keys = Vec::new();
        self.disks.for_each_key(&["http".to_owned()], |key| keys.push(key.to_owned()));
        keys.retain(|key| ResponseKey::parse(key).is_slice());
        keys
    }

    /// The digests to which the stored responses for a path lead.
    pub(crate) async fn digests_at(&self, path: &str) -> Vec<String> {
        let responses = straightway_proxy::ResponseStore::new(self.disks.clone());
        let mut digests = Vec::new();
        for key in self.response_keys().await.iter().filter(|key| key.contains(path)) {
            digests.extend(responses.summarize_stem(key).await.expect("a sound cache").digest);
        }
        digests
    }

    /// Has a client store an object that has nothing to do with a mirror.
    pub(crate) async fn store_other(&self) {
        self.disks.first().store("other", Bytes::new()).await.expect("room");
    }

    /// Has clients store this many empty objects.
    pub(crate) async fn store_others(&self, count: u64) {
        let store = |number| async move {
            self.disks.first().store(&format!("other-{number}"), Bytes::new()).await.expect("room");
        };
        join_all((0..count).map(store)).await;
    }

    /// Has clients store other objects, until twice the cache's size has passed through.
    pub(crate) async fn flood(&self) {
        let body = Bytes::from(vec![0; 200_000]);
        let caches: Vec<_> = self.disks.active_caches().cloned().collect();
        let count = 2 * self.disks.info().capacity / body.len() as u64;
        for (number, cache) in (0..count).zip(caches.iter().cycle()) {
            drop(cache.store(&format!("other-{number}"), body.clone()).await);
        }
    }

    fn client_request(&self, repository: Repository, path: &str, login: Option<&str>) -> Parts {
        let mut request = Request::get(self.path_for(repository, path)).header(HOST, NODE_HOST);
        if let Some(login) = login {
            request = request.header(AUTHORIZATION, login);
        }
        request.body(()).expect("a request").into_parts().0
    }
}
