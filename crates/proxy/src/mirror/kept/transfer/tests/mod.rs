//! Which of the bodies of one URL an export reads.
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

/// Stores the bodies `a` and `b` for one URL, and reads a file that was last seen under the key of the body `seen`.
async fn read_any(seen: &str, skip: usize) -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    let builder = RawDiskCache::builder(folder.path().join("cache")).size(16 << 20);
    let store = ResponseStore::new(builder.open().await.unwrap());
    let clients = vec![OriginClient::new(tls_config(&[], false).unwrap())];
    let bodies = BodyService::new(OriginService::new(clients, None), store.clone());
    let mirrors = MirrorService::new(Arc::new(HttpCache::new(bodies)));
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
