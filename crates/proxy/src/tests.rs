//! Clients that look in the cache just before a response is stored there.
use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use http::header::RANGE;
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, HeaderValue, Method, Uri, Version};
use straightway_cache::{IoMode, RawDiskCache};
use tempfile::TempDir;

use crate::collapse::in_flight::FetchState;
use crate::route::{OriginAddress, RouteSettings};
use crate::served::Served;
use crate::slice::read::{Progress, Walk};
use crate::upstream::OriginClient;
use crate::{CacheResult, OriginalTarget, Proxy, ProxyRequest, ProxyResponse, Routes, tls_config};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Length of a piece, because the cache stores no longer objects.
const PIECE: u64 = 4096;

/// A folder with one file, `a`, behind a route, and the cache of its responses.
struct Files {
    origins: Arc<Proxy>,
    _folder: TempDir,
}

impl Files {
    async fn with(len: u64) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let mut file = File::create(folder.path().join("a"))?;
        file.write_all(&vec![7; usize::try_from(len)?])?;
        // A file that has just changed has a weak tag only.
        file.set_modified(UNIX_EPOCH + Duration::from_hours(1))?;
        let cache = RawDiskCache::builder(folder.path().join("cache"));
        let cache = cache.size(64 << 20).max_object(PIECE).io(IoMode::Standard).open().await?;
        let mut route = RouteSettings::new(vec![OriginAddress::Folder(folder.path().to_owned())]);
        route.policy.default_lifetime = Some(Duration::from_hours(1));
        let client = OriginClient::new(tls_config(&[], false)?);
        let origins = Proxy::new(Routes::new(vec![route]), cache, vec![client], None);
        Ok(Self { origins: Arc::new(origins), _folder: folder })
    }

    fn question(&self) -> Result<ProxyRequest> {
        let (host, uri) = ("a.example", Uri::from_static("/a"));
        let route = self.origins.routes.load().choose(host, "/a")?.ok_or("no route")?.clone();
        let asked = OriginalTarget {
            path_and_query: PathAndQuery::from_static("/a"),
            host: HeaderValue::from_static(host),
            token: None,
        };
        Ok(ProxyRequest {
            target: route.target(host, &uri),
            route,
            asked,
            is_from_member: false,
            is_plain: false,
            version: Version::HTTP_11,
            method: Method::GET,
            uri,
            headers: HeaderMap::new(),
            extensions: Extensions::new(),
        })
    }
}

#[tokio::test]
async fn a_response_that_was_stored_since_the_look_up_is_not_asked_for_again() -> Result {
    let files = Files::with(10).await?;
    let (origins, question) = (&files.origins, files.question()?);
    let early = origins.find(&question).await?;
    let ProxyResponse::Arriving(reader, ..) = origins.get(0, &question, Extensions::new).await?
    else {
        return Err("the first client does not get it from the origin".into());
    };
    reader.arrival().settled().await;
    let late = origins.ask(0, question, early).await?;
    assert!(matches!(late, ProxyResponse::Stored(_, CacheResult { served: Served::Hit, .. })));
    Ok(())
}

#[tokio::test]
async fn a_piece_that_was_stored_since_the_look_up_is_not_asked_for_again() -> Result {
    let files = Files::with(2 * PIECE).await?;
    let (origins, mut question) = (files.origins.clone(), files.question()?);
    question.headers.insert(RANGE, HeaderValue::from_static("bytes=0-9"));
    let ProxyResponse::Stored(entry, _) = origins.get(0, &question, Extensions::new).await? else {
        return Err("the response is not stored in pieces".into());
    };
    let pieces = entry.pieces.ok_or("the response is stored as a whole")?;
    let client = origins.clients.first().ok_or("no client")?.clone();
    let progress = Progress::default();
    let (range, is_bare) = (0..10, false);
    let mut walk = Walk { origins, client, question, entry, pieces, range, is_bare, progress };
    while let Err(fill) = walk.find(0).await? {
        if let FetchState::Arriving(arrival) = fill.stage().await {
            arrival.settled().await;
        }
    }
    assert!(walk.ask(0).await?.is_ok());
    Ok(())
}
