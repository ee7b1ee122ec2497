//! What becomes of stored slices when an import brings those of the same body.
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{CONTENT_LENGTH, ETAG};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use straightway_cache::{CacheError, IoMode, Keep, KeepStem, Purge, RawDiskCache};
use straightway_caching::{Stored, Times};
use straightway_testing::{flip_on_disk, offset_of, random_bytes};
use tempfile::TempDir;

use crate::request::mirrored::IMPORTED_HEADER;
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{Route, RouteSettings};
use crate::store::attributes::SliceLayout;
use crate::store::complete::ResponseUpload;
use crate::store::responses::{ResponseStore, now};
use crate::store::stored_response::SlicedBody;
use crate::store::verified::{is_slice_verified, rebuild_head};

const SLICE_BYTES: usize = 128 << 10;
const SLICES: u64 = 4;
const LEN: u64 = SLICES * SLICE_BYTES as u64;

/// The cache of one member, and the request for a file.
struct Member {
    store: ResponseStore,
    request: ProxyRequest,
    folder: TempDir,
}

/// Each upload has other bytes, so that a test can tell whose slice is stored.
fn bytes(upload: u64, index: u64) -> Bytes {
    random_bytes(upload * SLICES + index, SLICE_BYTES).into()
}

fn slices(upload: u64) -> SliceLayout {
    SliceLayout { body_id: upload, len: SLICE_BYTES as u64, is_striped: true }
}

impl Member {
    async fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let builder = RawDiskCache::builder(folder.path().join("cache")).size(16 << 20);
        let cache = builder.verify_ahead(0).io(IoMode::Portable).open().await.unwrap();
        cache.set_memory(0);
        let route = Arc::new(Route::new(RouteSettings::new(vec!["http://app".parse().unwrap()])));
        let uri = "/file".parse().unwrap();
        let request = ProxyRequest::new(
            route,
            "a",
            Method::GET,
            uri,
            HeaderMap::new(),
            ClientInfo::default(),
        );
        Self { store: ResponseStore::new(cache), request, folder }
    }

    fn cache_file(&self) -> PathBuf {
        self.folder.path().join("cache")
    }

    fn head(&self) -> Stored {
        let fields = [(CONTENT_LENGTH, LEN.into()), (ETAG, HeaderValue::from_static("\"1\""))];
        let fields = HeaderMap::from_iter(fields);
        let times = Times { requested: now(), received: now(), validated: Some(now()) };
        Stored::restore(self.request.policy(), StatusCode::OK, fields, &HeaderMap::new(), times)
    }

    fn upload(&self, upload: u64) -> ResponseUpload<'_> {
        let mark = (IMPORTED_HEADER, HeaderValue::from_static("1"));
        let head = rebuild_head(self.request.policy(), &self.head(), Some(mark));
        ResponseUpload::striped(&self.store, &self.request, head, (slices(upload), LEN))
    }

    async fn send(&self, upload: u64, indices: Range<u64>) {
        for index in indices {
            let body = stream::iter([bytes(upload, index)]);
            self.upload(upload).store_slice(index, body).await.unwrap();
        }
    }

    async fn import(&self, upload: u64, indices: Range<u64>) -> Result<(), CacheError> {
        self.send(upload, indices).await;
        self.upload(upload).finish().await
    }

    /// An upload of the whole body that lacks only its head.
    async fn send_whole(&self, upload: u64) -> ResponseUpload<'_> {
        let slices = SliceLayout { is_striped: false, ..slices(upload) };
        let mut whole =
            ResponseUpload::striped(&self.store, &self.request, self.head(), (slices, LEN));
        for index in 0..SLICES {
            whole.write(&bytes(upload, index)).await.unwrap();
        }
        whole
    }

    async fn keep(&self) {
        let stems = vec![KeepStem { stem: self.request.key().into(), bytes: LEN }];
        let keep = Keep { name: "a".into(), until_ms: Keep::FOREVER, stems, note: "".into() };
        self.store.cache.untimed().keep(keep).await.unwrap();
    }

    /// As a fetch stores it: no slice is verified.
    async fn store_head(&self, slices: SliceLayout) -> SlicedBody {
        let head = self.head();
        let entry = self.store.store_head(&self.request, &head, slices, || false).await;
        entry.unwrap().unwrap().sliced_body().unwrap()
    }

    async fn damage(&self, upload: u64, index: u64) -> std::fs::File {
        self.store.flush().await.expect("flushed");
        let offset = offset_of(&self.cache_file(), &bytes(upload, index)[5000..5032]);
        flip_on_disk(&self.cache_file(), offset)
    }

    /// For each slice under the head, the upload whose bytes it has. 0: it is missing, unreadable or not verified.
    async fn sources(&self) -> Vec<u64> {
        let body =
            self.store.reopen(self.request.key()).await.unwrap().unwrap().sliced_body().unwrap();
        let mut sources = Vec::new();
        for index in 0..SLICES {
            let slice = self.store.reopen(&body.slice_key(index)).await.unwrap_or_default();
            let stored = match slice.filter(|slice| is_slice_verified(&body, &slice.object)) {
                Some(slice) => self.store.stream_body(slice).collect::<Vec<_>>().await.concat(),
                None => Vec::new(),
            };
            sources.push((1..=2).find(|upload| bytes(*upload, index) == stored).unwrap_or(0));
        }
        sources
    }

    async fn has_slices_of(&self, upload: u64) -> bool {
        let prefix = format!("{}#{upload:016x}", self.request.key());
        !self.store.sorted_keys(&prefix, 1).await.is_empty()
    }
}

#[tokio::test]
async fn an_import_adds_the_slices_that_are_missing_or_damaged() {
    let member = Member::new().await;
    member.import(1, 0..3).await.unwrap();
    let _writer = member.damage(1, 2).await;
    member.import(2, 1..4).await.unwrap();
    assert_eq!(member.sources().await, [1, 1, 2, 2]);
    assert!(!member.has_slices_of(2).await);
}

#[tokio::test]
async fn an_import_replaces_the_slices_that_nobody_has_verified() {
    let member = Member::new().await;
    let fetched = member.store_head(SliceLayout { is_striped: false, ..slices(1) }).await;
    member.send(1, 0..2).await;
    member.import(2, 1..3).await.unwrap();
    assert_eq!(member.sources().await, [0, 2, 2, 0]);
    assert!(member.store.reopen(member.request.key()).await.unwrap().unwrap().is_striped());
    assert!(!member.store.is_orphan(&fetched).await, "its fill would discard all slices");
}

#[tokio::test]
async fn an_import_that_fails_leaves_the_stored_slices_and_none_of_its_own() {
    let member = Member::new().await;
    member.import(1, 0..1).await.unwrap();
    member.send(2, 0..4).await;
    let _writer = member.damage(2, 1).await;
    member.upload(2).finish().await.unwrap_err();
    assert_eq!(member.sources().await, [1, 0, 0, 0]);
    assert!(!member.has_slices_of(2).await);
}

#[tokio::test]
async fn imports_that_end_together_keep_the_slices_of_both() {
    let member = Member::new().await;
    member.send(1, 0..2).await;
    member.send(2, 2..4).await;
    tokio::try_join!(member.upload(1).finish(), member.upload(2).finish()).unwrap();
    assert_eq!(member.sources().await, [1, 1, 2, 2]);
}

#[tokio::test]
async fn a_successor_that_is_not_stored_costs_no_slice() {
    let member = Member::new().await;
    member.import(1, 0..4).await.unwrap();
    let mut upload =
        ResponseUpload::begin(&member.store, &member.request, member.head(), 2).await.unwrap();
    upload.write(b"1").await.unwrap();
    upload.finish().await.unwrap_err();
    // A discard that has begun is done after the next change.
    tokio::task::yield_now().await;
    member.store.cache.start_purge(Purge::Key("other".into())).await.unwrap();
    assert_eq!(member.sources().await, [1; 4]);
}

#[tokio::test]
async fn an_import_that_has_lost_a_slice_fails_and_replaces_nothing() {
    for is_kept in [false, true] {
        let member = Member::new().await;
        member.import(1, 0..3).await.unwrap();
        if is_kept {
            member.keep().await;
        }
        let upload = member.send_whole(2).await;
        let prefix = format!("{}#{:016x}", member.request.key(), 2);
        let evicted = member.store.sorted_keys(&prefix, 1).await.remove(0);
        assert!(member.store.remove(&evicted).await);
        assert!(matches!(upload.finish().await, Err(CacheError::NoSpace { .. })));
        assert_eq!(member.sources().await, [1, 1, 1, 0]);
    }
}

#[tokio::test]
async fn an_import_leaves_out_stored_slices_only_under_a_keep() {
    let member = Member::new().await;
    member.import(1, 0..3).await.unwrap();
    member.send_whole(2).await.finish().await.unwrap();
    assert_eq!(member.sources().await, [2; 4]);

    member.keep().await;
    member.send_whole(1).await.finish().await.unwrap();
    assert_eq!(member.sources().await, [2; 4]);
}

#[tokio::test]
async fn slices_without_a_head_go_once_a_striped_one_has_its_share() {
    let member = Member::new().await;
    member.import(1, 0..2).await.unwrap();
    member.send(2, 1..3).await;
    for is_settled in [false, true] {
        member.store.drop_replaced_slices(member.request.key(), || is_settled).await;
        assert_eq!(member.has_slices_of(2).await, !is_settled);
    }
    assert_eq!(member.sources().await, [1, 1, 0, 0]);
}

#[tokio::test]
async fn stray_slices_stay_if_their_head_has_come_since_they_were_listed() {
    let member = Member::new().await;
    member.send(1, 0..2).await;
    member.send(2, 1..3).await;
    let strays = member.store.find_orphaned_slices(member.request.key()).await;
    assert_eq!(strays.len(), 2);
    member.upload(1).finish().await.unwrap();
    for slices in &strays {
        member.store.drop_orphaned_slices(slices).await;
    }
    assert!(!member.has_slices_of(2).await);
    assert_eq!(member.sources().await, [1, 1, 0, 0]);
}

#[tokio::test]
async fn neither_an_import_nor_a_census_relies_on_slices_that_a_fill_is_about_to_discard() {
    let member = Member::new().await;
    let _transient = member.store.transient_bodies.add(slices(1));
    let shared = member.store_head(SliceLayout { is_striped: false, ..slices(1) }).await;
    let stems = [member.request.key().to_owned()];
    assert_eq!(member.store.replicas(&stems).await.ok(), Some(vec![Vec::new()]));

    member.send(2, 0..2).await;
    let (imported, ()) =
        tokio::join!(member.upload(2).finish(), member.store.remove_sliced(&shared));
    imported.unwrap();
    assert_eq!(member.sources().await, [2, 2, 0, 0]);
}

#[tokio::test]
async fn a_fill_that_gives_up_leaves_the_kept_body_that_an_import_is_adding_to() {
    let member = Member::new().await;
    member.keep().await;
    let fetched = member.store_head(SliceLayout { is_striped: false, ..slices(1) }).await;
    member.send(2, 0..2).await;
    let (imported, ()) =
        tokio::join!(member.upload(2).finish(), member.store.give_up_body(&fetched));
    imported.unwrap();
    assert_eq!(member.sources().await, [2, 2, 0, 0]);
    let stored = member.store.head_of(&fetched).await.unwrap().unwrap();
    assert!(stored.head.headers().contains_key(IMPORTED_HEADER));
}

#[tokio::test]
async fn a_failed_lookup_does_not_make_slices_orphans() {
    let member = Member::new().await;
    let mut body = member.store_head(slices(1)).await;
    body.head_key = "k".repeat(1 << 17).into();
    assert!(member.store.reopen(&body.head_key).await.is_err(), "the key is too long");
    assert!(!member.store.is_orphan(&body).await);
}

#[tokio::test]
async fn a_body_is_verified_only_if_each_slice_is() {
    let member = Member::new().await;
    let store = &member.store;
    let entry = async || store.reopen(member.request.key()).await.unwrap().unwrap();
    member.store_head(SliceLayout { is_striped: false, ..slices(1) }).await;
    member.send(1, 0..SLICES).await;
    member.import(2, 0..3).await.unwrap();
    assert!(!store.is_verified(&entry().await).await);
    let chunks: Vec<_> = store.stream_slices(entry().await, true).collect().await;
    assert_eq!(chunks.concat().len(), 3 * SLICE_BYTES);
    member.import(3, 3..SLICES).await.unwrap();
    assert!(store.is_verified(&entry().await).await);
}
