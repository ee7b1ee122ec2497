//! [`MirrorService`]: the top layer of the proxy, which turns a client's request into requests of the cache.
use std::sync::Arc;

use straightway_cache::Revision;

use super::lessons::Lessons;
use super::lfs_links::RecentLinks;
use super::pulls::PullTable;
use super::recent::RecentAnswers;
use super::redirects::BodyRedirects;
use super::revoked::DeniedLogins;
use super::served::VersionTables;
use crate::cache::service::HttpCache;
use crate::upstream::Tokens;

/// The mirrors of a node.
#[derive(Debug)]
pub(crate) struct MirrorService {
    pub(crate) cache: Arc<HttpCache>,
    pub(crate) pulls: PullTable,
    pub(super) recent: RecentAnswers,
    pub(super) tokens: Tokens,
    pub(super) denials: DeniedLogins,
    pub(super) lessons: Lessons,
    pub(super) lfs_links: RecentLinks,
    pub(super) redirects: BodyRedirects,
    pub(crate) versions: VersionTables,
}

impl MirrorService {
    pub(crate) fn new(cache: Arc<HttpCache>) -> Self {
        Self {
            cache,
            pulls: PullTable::default(),
            recent: RecentAnswers::default(),
            tokens: Tokens::default(),
            redirects: BodyRedirects::default(),
            denials: DeniedLogins::default(),
            lessons: Lessons::default(),
            lfs_links: RecentLinks::default(),
            versions: VersionTables::default(),
        }
    }

    /// Stands for all responses that an answer can be made from. `None`: other members have some of them, or a disk does not answer.
    pub(super) fn stored_revision(&self) -> Option<Revision> {
        let bodies = &self.cache.bodies;
        bodies.origins.members.is_none().then(|| bodies.store.revision())?
    }

    /// The tasks that no client waits for, with those of the cache.
    pub(crate) fn background_tasks(&self) -> usize {
        // Twice, because a task of one kind may start one of the other kind and end between two readings.
        let count = || self.cache.bodies.background.running() + self.lessons.tasks.running();
        count().max(count())
    }
}
