//! [`VersionTables`]: the indexes that clients have got lately, since when each has had its version, and what it lists.
//!
//! The members of a cluster tell each other, because a client may ask one of them for an index and another one for its files.
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::header::{AGE, AUTHORIZATION, DATE, ETAG, LAST_MODIFIED};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use straightway_mirrors::IndexMember;
use tokio::time::{Instant, timeout};

use crate::bounded_table::BoundedTable;
use crate::cache::response::ProxyResponse;
use crate::clock::now_ms;
use crate::origin::membership::ProxyCall;
use crate::origin::peers::Peers;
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
/// The least time between two notes to the members about an unchanged index.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a client waits until the members have a note.
const NOTE_TIMEOUT: Duration = Duration::from_millis(500);

/// Each set of credentials has its own indexes, because the service may show each something else.
#[derive(Debug, Default)]
pub(crate) struct VersionTables {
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
    /// The versions that this member itself has served, each since its last note to the others.
    told: BoundedTable<(), MAX_VERSIONS>,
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

/// Says that a client has got an index.
#[derive(Serialize, Deserialize)]
pub(super) struct IndexNote {
    route: String,
    login: Option<Vec<u8>>,
    families: Vec<String>,
    page: IndexPage,
    validator: Option<Vec<u8>>,
    date: Option<Vec<u8>>,
    age_seconds: Option<u64>,
    is_from_origin: bool,
    is_stale: bool,
}

impl IndexNote {
    pub(super) fn new(
        client: &ProxyRequest,
        families: Vec<String>,
        page: IndexPage,
        response: &ProxyResponse,
    ) -> Self {
        let (fields, served) = (response.head.headers(), response.result.served);
        let (route, login) = reader(client);
        let [login, validator, date] = [login, validator(fields), fields.get(DATE)]
            .map(|value| value.map(|own| own.as_bytes().to_vec()));
        Self {
            route: route.to_owned(),
            login,
            families,
            page,
            validator,
            date,
            age_seconds: parsed(fields, &AGE),
            is_from_origin: served.waits_for_origin(),
            is_stale: served == Served::Stale,
        }
    }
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
    /// Notes an index on all members. Returns whether its version is new to the clients of this one.
    pub(super) async fn note(&self, note: IndexNote, members: Option<&Peers>) -> bool {
        let Some((id, is_new)) = self.apply(&note) else { return false };
        let Some(members) = members else { return is_new };
        let told = self.told.get((id, note.is_stale));
        if told.is_none_or(|((), age)| age >= NOTE_INTERVAL) {
            let call = ProxyCall::Index(json!(note));
            let all = members.other_ids().into_iter().map(|id| members.ask(id, call.clone()));
            drop(timeout(NOTE_TIMEOUT, join_all(all)).await);
            // Only now, so that no other client gets the index before the members know of it.
            let is_first = self.told.get((id, note.is_stale)).is_none();
            self.told.insert((id, note.is_stale), ());
            return is_first;
        }
        false
    }

    /// Answers [`ProxyCall::Index`]. `None`: its argument is no [`IndexNote`].
    pub(crate) fn answer_member(&self, note: Value) -> Option<Value> {
        self.apply(&serde_json::from_value(note).ok()?);
        Some(Value::Null)
    }

    /// Returns [`ServedIndex::id`], and whether the version is new.
    fn apply(&self, note: &IndexNote) -> Option<(u64, bool)> {
        let page = Some(&note.page).filter(|page| page.target.len() <= MAX_TARGET_BYTES)?;
        let login = note.login.as_deref().map(HeaderValue::from_bytes).transpose().ok()?;
        let (reader, validator) = ((&*note.route, login.as_ref()), note.validator.as_deref());
        let tag = self.hasher.hash_one(validator.or(note.date.as_deref()));
        let key = (reader, &page.path, &page.accept);
        let _changing = self.changing.lock();
        let former = self.tags.get(key).map(|(former, _)| former);
        let known = former
            .filter(|(known, _)| *known == tag && (validator.is_some() || !note.is_from_origin))
            .map(|(_, since_ms)| since_ms);
        // After a restart, only its age tells which files are older. It may be rounded up.
        let age = note.age_seconds.filter(|_| former.is_none() && !note.is_from_origin);
        let age_ms = age.unwrap_or_default().saturating_sub(1).saturating_mul(1000);
        let since_ms = known.unwrap_or_else(|| now_ms().saturating_sub(age_ms));
        if known.is_none() {
            self.tags.insert(key, (tag, since_ms));
        }
        let (id, is_stale) = (self.hasher.hash_one((key, tag, since_ms)), note.is_stale);
        let (tag, served) = (validator.map(|_| tag), Instant::now());
        let index =
            Arc::new(ServedIndex { page: page.clone(), id, since_ms, is_stale, tag, served });
        for family in &note.families {
            let mut indexes = self.without(reader, family, page);
            indexes.truncate(MAX_INDEXES - 1);
            indexes.insert(0, index.clone());
            self.families.insert((reader, family.as_str()), indexes);
        }
        Some((id, known.is_none()))
    }

    /// Whether the validator in these fields is that of another version.
    pub(super) fn differs(&self, index: &ServedIndex, fields: &HeaderMap) -> bool {
        index.tag.is_some_and(|tag| {
            tag != self.hasher.hash_one(validator(fields).map(HeaderValue::as_bytes))
        })
    }

    /// The indexes of a family that clients with the same credentials have got.
    pub(super) fn of(&self, client: &ProxyRequest, family: &str) -> Vec<Arc<ServedIndex>> {
        self.families.get((reader(client), family)).map(|(all, _)| all).unwrap_or_default()
    }

    /// Forgets an index that cannot be read any more.
    pub(super) fn forget(&self, client: &ProxyRequest, family: &str, page: &IndexPage) {
        let _changing = self.changing.lock();
        self.families.insert((reader(client), family), self.without(reader(client), family, page));
    }

    fn without(
        &self,
        reader: (&str, Option<&HeaderValue>),
        family: &str,
        page: &IndexPage,
    ) -> Vec<Arc<ServedIndex>> {
        let mut indexes =
            self.families.get((reader, family)).map(|(all, _)| all).unwrap_or_default();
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
