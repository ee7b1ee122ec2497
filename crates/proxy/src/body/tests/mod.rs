//! What the node learns from the bodies that origins send.
use std::pin::pin;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{HeaderMap, Method, Response};
use straightway_cache::RawDiskCache;
use straightway_caching::Times;
use straightway_mirrors::Digest;
use tempfile::TempDir;

use super::origin_stream::OriginStream;
use super::service::BodyService;
use crate::origin::service::OriginService;
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{Route, RouteSettings};
use crate::store::responses::{ResponseStore, now};
use crate::upstream::{OriginBody, OriginClient, OriginError, tls_config};

async fn open() -> (TempDir, Arc<BodyService>, Arc<ProxyRequest>) {
    let folder = tempfile::tempdir().unwrap();
    let cache = RawDiskCache::builder(folder.path().join("cache")).size(16 << 20).open().await;
    let origins =
        OriginService::new(vec![OriginClient::new(tls_config(&[], false).unwrap())], None);
    let bodies = BodyService::new(origins, ResponseStore::new(cache.unwrap()));
    let route = Arc::new(Route::new(RouteSettings::new(vec!["http://app".parse().unwrap()])));
    let uri = "/file".parse().unwrap();
    let request =
        ProxyRequest::new(route, "node", Method::GET, uri, HeaderMap::new(), ClientInfo::default());
    (folder, Arc::new(bodies), Arc::new(request))
}

#[test]
fn a_wrong_digest_is_reported_only_once_the_journal_is_written() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().max_blocking_threads(1).build().unwrap().block_on(async {
        let (folder, bodies, request) = open().await;
        let journal = folder.path().join("journal");
        bodies.corrupt_deliveries.open_journal(journal.clone());
        tokio::time::pause();
        // The journal's writer needs the only blocking thread.
        let (release, released) = mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || released.recv());
        // A plain route's request has no names of its own.
        drop(bodies.corrupt_deliveries.record(["file".to_owned()].into_iter()));
        let digest: Digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
        let hasher = digest.hasher(None).unwrap();
        let mut verdict = pin!(bodies.verify(&request, &hasher));
        assert!(verdict.as_mut().now_or_never().is_none());
        drop(release);
        assert!(matches!(verdict.await, Err(OriginError::WrongDigest)));
        assert!(journal.exists());
    });
}

#[tokio::test]
async fn a_route_counts_its_running_responses_and_the_bytes_from_its_origin() {
    let (_folder, bodies, request) = open().await;
    let (head, ()) = Response::new(()).into_parts();
    let times = Times { requested: now(), received: now(), validated: None };
    let mut streams = [None, None, Some(1)].map(|member| {
        let body = OriginBody::from_bytes(Bytes::from_static(b"12345"));
        OriginStream::for_pass_through(&bodies, &request, &head, times, body, member, None)
    });
    for stream in &mut streams {
        assert_eq!(stream.next().await.unwrap().unwrap(), "12345");
    }
    let totals = request.route.traffic.totals();
    assert_eq!((totals.responses, totals.received_bytes), (3, 10));
    drop(streams);
    assert_eq!(request.route.traffic.totals().responses, 0);
}
