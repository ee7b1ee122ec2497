//! Which of the bodies of one URL an export reads, and which routes see what an import has stored.
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::HeaderMap;
use straightway_cache::RawDiskCache;
use straightway_mirrors::record::RecordKind;

use super::call::{ExpectedFile, HolderCall};
use super::holder::{HolderClient, collect};
use super::site::{BundleOperator, EntrySelector, TransferMirror};
use crate::body::service::BodyService;
use crate::cache::service::HttpCache;
use crate::mirror::serve::MirrorService;
use crate::origin::service::OriginService;
use crate::route::{RouteSettings, Routes};
use crate::store::responses::ResponseStore;
use crate::upstream::{OriginClient, tls_config};

async fn open_mirrors(folder: &Path) -> Arc<MirrorService> {
    let builder = RawDiskCache::builder(folder.join("cache")).size(16 << 20);
    let store = ResponseStore::new(builder.open().await.unwrap());
    let clients = vec![OriginClient::new(tls_config(&[], false).unwrap())];
    let bodies = BodyService::new(OriginService::new(clients, None), store.clone());
    MirrorService::new(Arc::new(HttpCache::new(bodies)))
}

/// Stores the bodies `a` and `b` for one URL, and reads a file that was last seen under the key of the body `seen`.
async fn read_any(seen: &str, skip: usize) -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    let mirrors = open_mirrors(folder.path()).await;
    let holders = HolderClient::new(&mirrors.entries);

    let preset = straightway_mirrors::find_preset("npm").unwrap();
    let route = RouteSettings::for_mirror(preset, vec!["http://app".parse().unwrap()]).unwrap();
    let routes = Arc::new(Routes::new(vec![route]));
    let operator = BundleOperator { host: "node".into(), ..BundleOperator::default() };
    let site = TransferMirror::find((&mirrors.entries, &routes), &operator, RecordKind::Npm, None)
        .unwrap();
    let request = || site.request("demo/-/demo-1.0.0.tgz", &EntrySelector::Any).unwrap();
    let prefix = format!("{}#body-", request().mirror_request.as_ref().unwrap().located.target.key);

    for text in ["a", "b"] {
        let mut storing = request();
        storing.target.key = format!("{prefix}{text}");
        let body = stream::iter([Ok(Bytes::from(text))]).boxed();
        holders.store(&storing, (&HeaderMap::new(), [].as_slice()), (1, body)).await.unwrap();
    }
    let file = ExpectedFile { digest: None, len: None, seen_at: Some(format!("{prefix}{seen}")) };
    let call = HolderCall::ReadAny { file: Some(file), skip };
    let found = holders.ask(&request(), call).await.unwrap();
    collect(found, 1).await.unwrap()
}

#[tokio::test]
async fn keys_are_searched_only_if_a_file_is_not_where_it_was_seen() {
    assert_eq!(read_any("b", 0).await, b"b");
    assert_eq!(read_any("gone", 0).await, b"a");
}

#[tokio::test]
async fn a_skipped_body_is_not_read_again_where_it_was_seen() {
    assert_eq!(read_any("a", 1).await, b"b");
}

#[tokio::test]
async fn an_open_route_lists_no_model_that_a_failed_publication_has_left() {
    let folder = tempfile::tempdir().unwrap();
    let mirrors = open_mirrors(folder.path()).await;
    let origins = vec!["http://app".parse().unwrap()];
    let private = RouteSettings::for_mirror(RecordKind::HuggingFace.preset(), origins).unwrap();
    let mut open = private.clone();
    open.path = "/open/".to_owned();
    open.stricter_mirrors.push(0);
    let routes = Arc::new(Routes::new(vec![private, open]));
    let operator = BundleOperator { host: "node".into(), ..BundleOperator::default() };
    for (model, is_own) in [("org/public", false), ("org/own", true)] {
        let [at_private, at_open] = ["/huggingface/", "/open/"].map(|path| {
            let site = TransferMirror::find(
                (&mirrors.entries, &routes),
                &operator,
                RecordKind::HuggingFace,
                Some(path),
            );
            let file = format!("{model}/resolve/{}/weights", "a".repeat(40));
            site.unwrap().request(&file, &EntrySelector::Name).unwrap()
        });
        let mut headers = HeaderMap::new();
        if is_own {
            TransferMirror::mark_as_own(&mut headers);
        }
        let holders = HolderClient::new(&mirrors.entries);
        holders
            .store(&at_private, (&headers, [].as_slice()), (0, stream::empty().boxed()))
            .await
            .unwrap();
        assert!(mirrors.is_stored_for_all(&at_private).await, "{model}");
        assert_eq!(mirrors.is_stored_for_all(&at_open).await, !is_own, "{model}");
    }
}
