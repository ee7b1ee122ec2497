//! [`LocalCache`]: answers the artifact inventory's queries about this node's cache.
use std::collections::HashMap;
use std::sync::Arc;

use http::header::{ETAG, LINK};
use http::{HeaderMap, StatusCode};
use straightway_mirrors::{ArtifactName, HubRequest, UpstreamLocation, find_preset};

use super::question::{
    CacheQuery, CacheQueryResponse, InventoryError, Probe, ProbeResult, ProbedHead, RepositoryKeys,
    StoredKey,
};
use crate::key::{BESIDE_KEPT_MARK, KeyForm, ResponseKey};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::coding::{decode_start, is_gzip};
use crate::mirror::entries::keys::body_key;
use crate::mirror::serve::MirrorService;
use crate::request::mirrored::{DIGEST_HEADER, LENGTH_HEADER, parse_header};
use crate::route::{KeyRouteResolver, Route, Routes, place_of};

use crate::store::responses::{ResponseStore, now};

/// Maximum number of cache keys in the response to one inventory query. This bounds memory, because each key takes about 200 bytes.
const MAX_KEYS: usize = 4_000_000;
/// Maximum size of a body that [`Probe::Document`] reads.
const MAX_DOCUMENT_BYTES: usize = 8 << 20;
/// A query response is cut short once the documents in it total this many bytes.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// Answers the artifact inventory's queries about this node's cache, using a snapshot of the routes.
#[derive(Debug, Clone)]
pub struct LocalCache {
    pub(crate) mirrors: Arc<MirrorService>,
    pub(crate) routes: Arc<Routes>,
}

impl LocalCache {
    /// Runs an inventory query from this node or another member. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error, if the query matches too many keys, or if it names an unknown kind of mirror.
    pub fn run_query(&self, query: &CacheQuery) -> Result<CacheQueryResponse, InventoryError> {
        Ok(match query {
            CacheQuery::Keys {
                kind,
                repository,
                is_beginning: is_prefix,
                prefixes,
                is_for_unkept_names,
                skips_pulls,
            } => {
                let unknown_kind =
                    || InventoryError::Refused(format!("it has no mirror for {kind}"));
                let kind = find_preset(kind).ok_or_else(unknown_kind)?;
                let repository = repository.clone();
                let name =
                    ArtifactName { kind, repository, version: None, is_beginning: *is_prefix };
                let has_all_clients = !is_prefix && prefixes.is_empty();
                let pulls = if *skips_pulls {
                    Vec::new()
                } else {
                    self.mirrors.pulls.counts_for(&name, has_all_clients)
                };
                CacheQueryResponse::Keys {
                    repositories: self.keys(&name, prefixes, *is_for_unkept_names)?,
                    coverage: self.mirrors.pulls.coverage(),
                    pulls,
                }
            }
            CacheQuery::Probes(probes) => CacheQueryResponse::Probes(self.probe_all(probes)),
        })
    }

    /// The snapshot of the routes that the answers use.
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Returns the maximum size of a file that the mirror `route` can cache.
    pub fn max_len(&self, route: &Route) -> u64 {
        self.mirrors.entries.bodies.route_max_object_bytes(route, Some(0))
    }

    fn store(&self) -> &ResponseStore {
        &self.mirrors.entries.store
    }

    fn keys(
        &self,
        name: &ArtifactName,
        prefixes: &[String],
        is_for_unkept_names: bool,
    ) -> Result<Vec<RepositoryKeys>, InventoryError> {
        let mut owners = KeyRouteResolver::new(&self.routes);
        let mut key_count = 0;
        let mut keys_by_repository: HashMap<(usize, String), Vec<StoredKey>> = HashMap::new();
        let substring = key_substring_of(name);
        let scan_prefixes =
            if prefixes.is_empty() { &self.routes.key_prefixes_of(name.kind) } else { prefixes };
        let is_scan_complete = self.store().for_each_key(scan_prefixes, |key| {
            if key_count > MAX_KEYS || !may_contain_word(key, substring) {
                return;
            }
            let parsed @ ResponseKey { url, form, sliced_body: None, .. } = ResponseKey::parse(key)
            else {
                return;
            };
            // Count every key of a package mirror as a per-URL entry, because a package file may be stored without a separate name entry.
            let is_name = form == KeyForm::Name || !name.kind.family().shares_blobs();
            if form == KeyForm::Blob
                || url.ends_with(BESIDE_KEPT_MARK)
                || is_for_unkept_names && (!is_name || self.store().is_kept_anywhere(key))
            {
                return;
            }
            let Some(owner) = owners.of(&parsed) else { return };
            let place = place_of(url, owner.base, owner.is_elsewhere);
            if owner.route.preset() == Some(name.kind)
                && let Some(repository) = selected_repository(name, &place)
            {
                let key = StoredKey {
                    key: key.to_owned(),
                    base: owner.base,
                    is_elsewhere: owner.is_elsewhere,
                };
                keys_by_repository.entry((owner.place, repository)).or_default().push(key);
                key_count += 1;
            }
        });
        if !is_scan_complete {
            return Err(InventoryError::Unreadable);
        }
        if key_count > MAX_KEYS {
            return Err(InventoryError::TooManyKeys(MAX_KEYS));
        }
        let routes: Vec<_> = self.routes.iter().map(|route| address_of(route)).collect();
        let to_held_keys = |((place, repository), keys): ((usize, _), _)| RepositoryKeys {
            route: routes[place].clone(),
            repository,
            keys,
        };
        Ok(keys_by_repository.into_iter().map(to_held_keys).collect())
    }

    fn probe_all(&self, probes: &[Probe]) -> Vec<ProbeResult> {
        let store = self.store();
        let mut response_bytes = 0;
        let has_been_full = store.has_been_full();
        let keys = probes.iter().map(|probe| match probe {
            Probe::Body { stem, etag: Some(etag), .. } => {
                body_key(&self.mirrors.entries, stem, etag.as_bytes()).into()
            }
            Probe::Head(key) | Probe::Document(key) | Probe::Body { stem: key, .. } => {
                std::borrow::Cow::from(key)
            }
        });
        // Most body probes need only the cache's index. Prefetch the headers for the other probes, so that the disk reads them in parallel.
        let prepared_probes = probes.iter().zip(keys).map(|(probe, key)| {
            let len = if let Probe::Body { len, .. } = probe { *len } else { None };
            let complete_len = len.filter(|len| store.has_whole_body(&key, *len));
            if complete_len.is_none() {
                store.prefetch_for_inspect(&key);
            }
            (probe, key, complete_len)
        });
        let prepared_probes: Vec<_> = prepared_probes.collect();
        let results = prepared_probes.into_iter().map_while(|(probe, key, complete_len)| {
            (response_bytes < MAX_RESPONSE_BYTES).then(|| {
                let result = match complete_len {
                    Some(len) => ProbeResult {
                        is_found: true,
                        len: Some(len),
                        stored_bytes: len,
                        ..ProbeResult::default()
                    },
                    None => self.probe(probe, &key, has_been_full),
                };
                response_bytes += result.text().map_or(0, str::len);
                result
            })
        });
        results.collect()
    }

    fn probe(&self, probe: &Probe, key: &str, has_been_full: bool) -> ProbeResult {
        let store = self.store();
        let max_len = if matches!(probe, Probe::Document(_)) { MAX_DOCUMENT_BYTES } else { 0 };
        // The cache remembers only recent evictions, and forgets them on restart. So also assume an eviction if the cache has been full and
        // a name entry points to a missing body.
        let is_orphan = has_been_full && matches!(probe, Probe::Body { is_named: true, .. });
        let stored = store.inspect(key, max_len as u64);
        let gone_ms = stored.as_ref().and_then(|(entry, _)| {
            let is_gone = matches!(entry.head.status(), StatusCode::NOT_FOUND | StatusCode::GONE);
            is_gone.then(|| entry.head.times().received.unix_ms())
        });
        let found = stored.filter(|(entry, _)| entry.head.status() == StatusCode::OK);
        let Some((entry, body)) = found else {
            let was_evicted = store.was_evicted(key) || is_orphan && !store.may_contain(key);
            return ProbeResult { was_evicted, gone_ms, ..ProbeResult::default() };
        };
        let headers = entry.head.headers();
        let (stored_bytes, has_evicted_slices) = store.stored_bytes(&entry);
        let head = (!matches!(probe, Probe::Body { .. })).then(|| {
            let age_ms =
                entry.head.freshness().age(now()).as_millis().try_into().unwrap_or(u64::MAX);
            Box::new(ProbedHead {
                sent_ms: now().unix_ms().saturating_sub(age_ms),
                stored_ms: entry.head.times().received.unix_ms(),
                etag: parse_header(headers, &ETAG),
                digest: parse_header(headers, &DIGEST_HEADER),
                commit: HubRequest::commit_of(headers).map(str::to_owned),
                link: parse_header(headers, &LINK),
                text: body.and_then(|body| text_of(headers, body.into())),
            })
        });
        let is_name = ResponseKey::parse(key).form == KeyForm::Name;
        let len = if is_name { parse_header(headers, &LENGTH_HEADER) } else { Some(entry.len()) };
        let striped_body = entry.sliced_body().filter(|body| body.slices.is_striped);
        let slices = striped_body.map(|body| Box::new(store.stored_slice_set(&body)));
        let was_evicted = has_evicted_slices || is_orphan;
        ProbeResult { is_found: true, len, stored_bytes, was_evicted, gone_ms, head, slices }
    }
}

fn text_of(headers: &HeaderMap, mut body: Vec<u8>) -> Option<String> {
    if is_gzip(headers) {
        body = decode_start(&body, MAX_DOCUMENT_BYTES).ok_or_log("a page cannot be decoded")?;
    }
    String::from_utf8(body).ok().filter(|text| text.len() <= MAX_DOCUMENT_BYTES)
}

/// Returns the route's host and path, which identify it on all cluster members.
pub fn address_of(route: &Route) -> String {
    let host = route.settings.host.as_ref().map(ToString::to_string);
    host.unwrap_or_default() + &route.settings.path
}

/// The repository of the response at `place`, if `name` selects it.
fn selected_repository(name: &ArtifactName, place: &UpstreamLocation) -> Option<String> {
    if *name == ArtifactName::shared_indexes(name.kind) {
        return name.kind.family().plain_files()?.is_shared_index(&place.path).then(String::new);
    }
    Some(name.kind.subject(place)?.repository).filter(|repository| name.selects(repository))
}

/// Returns a substring that occurs in every cache key of the repositories matching `name`, or `""`. It is a cheap prefilter, much faster
/// than parsing the repository from each key.
fn key_substring_of(name: &ArtifactName) -> &str {
    let last_segment =
        name.repository.rsplit('/').next().filter(|_| name.kind.record_kind().is_some());
    let words =
        last_segment.unwrap_or_default().split(|letter: char| !letter.is_ascii_alphanumeric());
    // Use no filter for a name prefix, because it may match a registry or namespace that does not appear in the keys.
    words.max_by_key(|word| word.len()).filter(|_| !name.is_beginning).unwrap_or_default()
}

fn may_contain_word(key: &str, word: &str) -> bool {
    word.is_empty()
        // An escape, such as `%41` or `!a` for `A`, may split the word.
        || key.contains(['%', '!'])
        || key.as_bytes().windows(word.len()).any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
}
