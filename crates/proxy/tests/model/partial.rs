//! Files of which the cache has only a part: it never passes for the whole, and a kept one is not erased.
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use http::{Extensions, HeaderMap, Method};
use straightway_cache::{IoMode, Keep, KeepStem, RawDiskCache};
use straightway_proxy::route::RouteSettings;
use straightway_proxy::{
    ClientInfo, OriginClient, Proxy, ProxyRequest, ResponseStore, Routes, tls_config,
};
use straightway_testing::origin::{Asked, Origin, Reply};
use straightway_testing::{DescribedBody, PATIENCE};

use crate::clients::HOST;
use crate::threads;

const SLICE: usize = 4096;
const LEN: usize = 3 * SLICE - 100;
const FIRST_BYTES: (&str, &str) = ("range", "bytes=0-9");
const ONLY_STORED: (&str, &str) = ("cache-control", "only-if-cached");

struct Site {
    origin: Origin,
    cache: RawDiskCache,
}

#[test]
fn a_range_without_any_sign_of_a_part_is_not_stored_as_the_file() {
    with_site(async |site| {
        site.origin.otherwise(|asked| {
            let mut sent = 0..0;
            _ = Reply::ranged(asked.field("range"), LEN, |part| {
                sent = part;
                ""
            });
            described(Reply::ok(file()[sent].to_vec()))
        });
        let proxy = site.proxy(|_| {});
        for (path, range) in [("/a", "bytes=0-9"), ("/b", "bytes=9000-"), ("/c", "bytes=-5")] {
            ask(&proxy, path, &[("range", range)]).await;
            assert!(ask(&proxy, path, &[]).await == Some(file()), "{range}");
        }
    });
}

#[test]
fn chunks_that_contradict_their_range_do_not_end_cleanly() {
    with_site(async |site| {
        let proxy = site.proxy(|_| {});
        for (path, range, asked) in
            [("/a", "0-9/10", &[][..]), ("/b", "2-3/4", &[("range", "bytes=2-3")])]
        {
            let reply = Reply::ok("body").chunked().with(format!("content-range: bytes {range}"));
            site.origin.decides(path, move |_| reply.clone());
            assert_eq!(ask(&proxy, path, asked).await, None, "{range}");
        }
    });
}

#[test]
fn a_part_that_was_stored_as_the_file_is_dropped() {
    with_site(async |site| {
        site.origin.otherwise(|_| described(Reply::ok("part")));
        // A route changes fields after the response was examined, so this stores the head of an earlier version.
        let field = (http::header::CONTENT_RANGE, http::HeaderValue::from_static("bytes 0-3/9"));
        ask(&site.proxy(|route| route.response_headers.set.extend([field])), "/a", &[]).await;
        assert_eq!(site.cache.stats().objects, 1);
        assert_eq!(ask(&site.proxy(|_| {}), "/a", &[ONLY_STORED]).await, None);
        assert_eq!(site.cache.stats().objects, 0);
    });
}

#[test]
fn kept_slices_stay_if_the_origin_has_withdrawn_the_others() {
    with_site(async |site| site.assert_kept_slice_stays(404, LEN).await);
}

/// The limit falls while a disk is away.
#[test]
fn kept_slices_stay_if_their_file_is_above_the_limit() {
    with_site(async |site| site.assert_kept_slice_stays(403, SLICE).await);
}

impl Site {
    fn proxy(&self, change: impl FnOnce(&mut RouteSettings)) -> Proxy {
        let mut route = RouteSettings::new(vec![self.origin.as_setting()]);
        route.max_object = Some(LEN as u64);
        change(&mut route);
        let clients = vec![OriginClient::new(tls_config(&[], false).expect("TLS settings"))];
        Proxy::new(Routes::new(vec![route]), ResponseStore::new(self.cache.clone()), clients, None)
    }

    async fn assert_kept_slice_stays(&self, status: u16, limit: usize) {
        let stems = vec![KeepStem { stem: format!("{}/a", self.origin.url()), bytes: LEN as u64 }];
        let keep = Keep { name: "a".into(), until_ms: Keep::FOREVER, stems, note: "".into() };
        self.cache.keep(keep).await.expect("a keep");
        let first = ask(&self.proxy(|_| {}), "/a", &[FIRST_BYTES]).await.expect("a range");
        self.origin.otherwise(move |_| Reply::status(status));
        let proxy = self.proxy(|route| route.max_object = Some(limit as u64));
        // Several times, because a fill removes slices only after it has ended.
        for _ in 0..5 {
            assert_eq!(ask(&proxy, "/a", &[("range", "bytes=9000-")]).await, None);
            assert_eq!(ask(&proxy, "/a", &[FIRST_BYTES, ONLY_STORED]).await.as_ref(), Some(&first));
        }
    }
}

fn with_site(test: impl AsyncFnOnce(Site)) {
    let _alone = threads::ONE_TEST.lock();
    let folder = tempfile::tempdir().expect("a folder");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let cache = RawDiskCache::builder(folder.path().join("cache")).size(32 << 20);
        let cache = cache.max_object(SLICE as u64).io(IoMode::Standard).open().await;
        test(Site { origin: Origin::answering(reply), cache: cache.expect("a cache") }).await;
    });
}

fn file() -> Vec<u8> {
    DescribedBody::new("/a", 1).part(0, LEN)
}

fn reply(asked: &Asked) -> Reply {
    described(Reply::ranged(asked.field("range"), LEN, |part| file()[part].to_vec()))
}

fn described(reply: Reply) -> Reply {
    reply.with("etag: \"1\"").with("cache-control: max-age=600")
}

/// The body of a successful response that ends cleanly. Returns once the proxy has stored what it fetched.
async fn ask(proxy: &Proxy, path: &str, fields: &[(&str, &str)]) -> Option<Vec<u8>> {
    let route = proxy.routes.load().choose(HOST, path).ok().flatten().expect("a route").clone();
    let field = |(name, value): &(&str, &str)| {
        (name.parse().expect("a name"), value.parse().expect("a value"))
    };
    let fields = fields.iter().map(field).collect::<HeaderMap>();
    let uri = path.parse().expect("a path");
    let request =
        Arc::new(ProxyRequest::new(route, HOST, Method::GET, uri, fields, ClientInfo::default()));
    let body = async {
        let response = proxy.get(&request, Extensions::new).await.ok()?;
        let body = response.body.into_delivery().filter(|_| response.head.status().is_success())?;
        Some(body.try_collect::<Vec<_>>().await.ok()?.concat())
    };
    let body = Box::pin(body).await;
    tokio::time::timeout(PATIENCE, proxy.wait_for_pending_writes()).await.expect("an idle proxy");
    body
}
