//! [`VersionTables`]: the indexes that clients have got lately, since when each has had its version, and what it lists.
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use http::header::{AGE, AUTHORIZATION, DATE, ETAG, LAST_MODIFIED};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use straightway_mirrors::IndexMember;
use tokio::time::Instant;

use crate::bounded_table::BoundedTable;
use crate::cache::response::ProxyResponse;
use crate::clock::now_ms;
use crate::reason::served::Served;
use crate::request::ProxyRequest;
use crate::request::mirrored::parsed;
use crate::route::IndexPage;

/// Most families, and most indexes in one. A forgotten index is noted again when the next client gets it.
const MAX_FAMILIES: usize = 8192;
const MAX_INDEXES: usize = 32;
const MAX_VERSIONS: usize = 32 * 1024;
/// Longest path of an index in bytes.
const MAX_TARGET_BYTES: usize = 256;
/// How long a client may take from an index to the files that change with it.
const BINDING: Duration = Duration::from_mins(1);

/// Each set of credentials has its own indexes, because the service may show each something else.
#[derive(Debug, Default)]
pub(super) struct VersionTables {
    /// By the version of an index and the path of a file.
    pub(super) findings: BoundedTable<IndexFinding, MAX_VERSIONS>,
    /// The signed links that were found in an index.
    pub(super) links: BoundedTable<(), MAX_FAMILIES>,
    /// The files behind such links that the origin's index has listed again.
    pub(super) confirmed: BoundedTable<(), MAX_FAMILIES>,
    /// Those of the last version of an index.
    pub(super) members: BoundedTable<Arc<[IndexMember]>, MAX_INDEXES>,
    /// The one that was served last comes first.
    families: BoundedTable<Vec<Arc<ServedIndex>>, MAX_FAMILIES>,
    /// The hash of each index's validator, with its `since_ms`.
    tags: BoundedTable<(u64, u64), MAX_VERSIONS>,
    hasher: RandomState,
    changing: Mutex<()>,
}

/// What a version of an index says about a file.
#[derive(Debug, Clone)]
pub(super) enum IndexFinding {
    /// `query` is a hash of that of its link.
    Listed {
        digest: Option<String>,
        query: Option<[u8; 16]>,
    },
    Unlisted,
    Unsearchable,
}

/// One version of an index.
#[derive(Debug)]
pub(super) struct ServedIndex {
    pub(super) page: IndexPage,
    /// Identifies the index with its reader and version.
    pub(super) id: u64,
    /// When the node first saw this version.
    pub(super) since_ms: u64,
    /// Whether it stood in for an origin that had failed.
    pub(super) is_stale: bool,
    /// The hash of its validator.
    tag: Option<u64>,
    served: Instant,
}

impl ServedIndex {
    /// Whether a client may still be on its way to the files of this version.
    pub(super) fn binds(&self) -> bool {
        self.age() < BINDING
    }

    /// The time since a client has got it.
    pub(super) fn age(&self) -> Duration {
        self.served.elapsed()
    }
}

impl VersionTables {
    /// Notes that a client gets an index of these families. Returns whether its version is new.
    pub(super) fn note(
        &self,
        client: &ProxyRequest,
        families: &[String],
        page: IndexPage,
        response: &ProxyResponse,
    ) -> bool {
        if page.target.len() > MAX_TARGET_BYTES {
            return false;
        }
        let (fields, served) = (response.head.headers(), response.result.served);
        let validator = validator(fields);
        let tag = self.hasher.hash_one(validator.or_else(|| fields.get(DATE)));
        let key = (reader(client), &page.path, &page.accept);
        let _changing = self.changing.lock();
        let former = self.tags.get(key).map(|(former, _)| former);
        let known = former
            .filter(|(known, _)| {
                *known == tag && (validator.is_some() || !served.waits_for_origin())
            })
            .map(|(_, since_ms)| since_ms);
        // After a restart, only its age tells which files are older. It may be rounded up.
        let age =
            parsed::<u64>(fields, &AGE).filter(|_| former.is_none() && !served.waits_for_origin());
        let age_ms = age.unwrap_or_default().saturating_sub(1).saturating_mul(1000);
        let since_ms = known.unwrap_or_else(|| now_ms().saturating_sub(age_ms));
        if known.is_none() {
            self.tags.insert(key, (tag, since_ms));
        }
        let (id, is_stale) = (self.hasher.hash_one((key, tag, since_ms)), served == Served::Stale);
        let (tag, served) = (validator.map(|_| tag), Instant::now());
        let index = Arc::new(ServedIndex { page, id, since_ms, is_stale, tag, served });
        for family in families {
            let mut indexes = self.without(client, family, &index.page);
            indexes.truncate(MAX_INDEXES - 1);
            indexes.insert(0, index.clone());
            self.families.insert((reader(client), family.as_str()), indexes);
        }
        known.is_none()
    }

    /// Whether the validator in these fields is that of another version.
    pub(super) fn differs(&self, index: &ServedIndex, fields: &HeaderMap) -> bool {
        index.tag.is_some_and(|tag| tag != self.hasher.hash_one(validator(fields)))
    }

    /// The indexes of a family that clients with the same credentials have got.
    pub(super) fn of(&self, client: &ProxyRequest, family: &str) -> Vec<Arc<ServedIndex>> {
        self.families.get((reader(client), family)).map(|(all, _)| all).unwrap_or_default()
    }

    /// Forgets an index that cannot be read any more.
    pub(super) fn forget(&self, client: &ProxyRequest, family: &str, page: &IndexPage) {
        let _changing = self.changing.lock();
        self.families.insert((reader(client), family), self.without(client, family, page));
    }

    fn without(
        &self,
        client: &ProxyRequest,
        family: &str,
        page: &IndexPage,
    ) -> Vec<Arc<ServedIndex>> {
        let mut indexes = self.of(client, family);
        indexes.retain(|own| (&own.page.path, &own.page.accept) != (&page.path, &page.accept));
        indexes
    }
}

fn validator(fields: &HeaderMap) -> Option<&HeaderValue> {
    fields.get(ETAG).or_else(|| fields.get(LAST_MODIFIED))
}

/// The mirror and the credentials of a client's request.
pub(super) fn reader(client: &ProxyRequest) -> (&str, Option<&HeaderValue>) {
    (client.route.name(), client.headers.get(AUTHORIZATION))
}
