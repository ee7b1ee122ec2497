//! Responses of origins in a cluster: one member asks the origin and keeps the response, the others ask that member.
//!
//! Nothing of this is in the log, except purges. A member applies a purge to its responses before it reports the purge as applied. A
//! response from a member that has not applied it yet is not used, since it may be purged already.
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use straightway_cluster::ClusterError;
use straightway_cluster::catalogue::{Member, Scope};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::membership::Membership;
use crate::redact::redacted;
use crate::route::Route;
use crate::route::{OriginAddress, RouteSettings};

/// Marks a request of another member, which is not sent to a third one. The value proves that the sender is a member.
pub const FROM_MEMBER: HeaderName = HeaderName::from_static("straightway-member");
/// Up to which entry of the log the member had applied purges before it looked for the response.
const APPLIED: HeaderName = HeaderName::from_static("straightway-applied");
/// Additional time for a member, which itself waits for the origin.
const MARGIN: Duration = Duration::from_secs(5);
/// How often a request to another member checks that this member can still be reached.
const OWNER_CHECK: Duration = Duration::from_millis(500);
/// How long a member without a serve lease waits for confirmation by a majority.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits until the others have removed a response. Longer than the serve lease of a member that is cut off.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Most removals that continue after their requests were answered, each of one key. The cluster itself limits how many are
/// proposed at a time.
const MAX_REMOVALS: usize = 16 * 1024;
/// Pause between two attempts to remove a response.
const REMOVAL_PAUSE: Duration = Duration::from_secs(5);

/// The cluster, as far as responses of origins are concerned.
#[derive(Debug)]
pub(crate) struct Peers {
    cluster: Arc<dyn Membership>,
    /// The last purge that was applied here.
    purged: AtomicU64,
    removals: Arc<Semaphore>,
}

impl Peers {
    pub(crate) fn new(cluster: Arc<dyn Membership>) -> Self {
        let purged = AtomicU64::new(cluster.applied());
        let removals = Arc::new(Semaphore::new(MAX_REMOVALS));
        Self { cluster, purged, removals }
    }

    /// Whether this member has applied all purges that were answered. If not, a stored response must be validated.
    pub(crate) async fn is_current(&self) -> bool {
        self.is_surely_current() || self.cluster.ready(MAJORITY_TIMEOUT).await
    }

    /// As [`Self::is_current`], without waiting for the other members.
    pub(crate) fn is_surely_current(&self) -> bool {
        self.cluster.may_serve()
    }

    /// The member that owns the responses with this key, and the way to it; `None`: this one does.
    pub(crate) fn owner(&self, key: &str, route: &RouteSettings) -> Option<(u64, Route)> {
        way_to(&*self.cluster.keeper(key)?, route)
    }

    /// The other members that answer, and the ways to them.
    pub(crate) fn others(&self, route: &RouteSettings) -> Vec<(u64, Route)> {
        self.cluster.others().iter().filter_map(|member| way_to(member, route)).collect()
    }

    /// The name of the member that owns the responses with this key; `None`: this one does.
    pub(crate) fn owner_name(&self, key: &str) -> Option<String> {
        self.cluster.keeper(key).map(|owner| owner.name.clone())
    }

    pub(crate) fn has_other_owner(&self, key: &str) -> bool {
        self.cluster.keeper(key).is_some()
    }

    /// Returns once another member is responsible for the key. A frozen member, or one without power, closes no connection, so a request
    /// to it would otherwise wait as long as one to a slow origin.
    pub(crate) async fn owner_replaced(&self, key: &str, owner: u64) {
        loop {
            // Before the check, so that a former owner can finish a transfer as long as it keeps sending.
            sleep(OWNER_CHECK).await;
            if self.cluster.keeper(key).is_none_or(|now| now.id != owner) {
                return;
            }
        }
    }

    /// Marks a request to the member `owner` as that of a member.
    ///
    /// Without a valid proof, `owner` treats this node as a client. Its response then lacks [`APPLIED`], and is not used.
    pub(crate) fn mark(&self, owner: u64, headers: &mut HeaderMap) {
        let proof = self.cluster.proof_for(owner).and_then(|proof| proof.try_into().ok());
        let mut value = proof.unwrap_or(HeaderValue::from_static("1"));
        value.set_sensitive(true);
        headers.insert(FROM_MEMBER, value);
    }

    /// Notes that this member has applied a purge.
    pub(crate) fn note_purge(&self, index: u64) {
        self.purged.fetch_max(index, Ordering::AcqRel);
    }

    /// Removes the responses with a key that other members keep, by a purge of the cluster. If they keep none, that is one
    /// query to each of them. Without a majority, the purge continues after the request was answered. Meanwhile, members
    /// validate responses before they serve them.
    pub(crate) async fn invalidate(&self, key: &str) {
        if self.cluster.others_may_keep(key).await {
            self.remove(Scope::Key, key).await;
        }
    }

    /// Purges a key or a prefix on all members, and waits a moment for that.
    pub(crate) async fn remove(&self, scope: Scope, key: &str) {
        let Ok(place) = self.removals.clone().try_acquire_owned() else {
            tracing::warn!(
                key = &*redacted(key),
                "{MAX_REMOVALS} outdated responses wait for a leader; purge this one once there is one"
            );
            return;
        };
        let (cluster, key) = (self.cluster.clone(), key.to_owned());
        let removal = tokio::spawn(async move {
            remove(&*cluster, scope, &key).await;
            drop(place);
        });
        if timeout(REMOVAL_TIMEOUT, removal).await.is_err() {
            tracing::warn!("an outdated response could not be removed from all members in time");
        }
    }

    /// Makes the responses with a prefix stale on all members. `false`: that has not happened in time.
    pub(crate) async fn purge_softly(&self, prefix: &str) -> bool {
        timeout(REMOVAL_TIMEOUT, self.cluster.purge_softly(prefix)).await.unwrap_or(false)
    }

    /// The header for a response to another member. Must be called before the response is looked up.
    pub(crate) fn applied(&self) -> (HeaderName, HeaderValue) {
        (APPLIED, self.cluster.applied().into())
    }

    /// Removes the headers for members from a member's response. Returns whether the response may have been purged since.
    pub(crate) fn may_be_purged(&self, headers: &mut HeaderMap) -> bool {
        let applied = headers.remove(APPLIED);
        let applied = applied.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        applied.is_none_or(|applied| applied < self.purged.load(Ordering::Acquire))
    }
}

/// Purges a key, however long it takes until there is a leader.
async fn remove(cluster: &dyn Membership, scope: Scope, key: &str) {
    loop {
        match cluster.purge(scope, key).await {
            Ok(()) | Err(ClusterError::Stopped { .. }) => return,
            Err(error) => tracing::debug!(key, %error, "an outdated response was not removed"),
        }
        sleep(REMOVAL_PAUSE).await;
    }
}

fn way_to(member: &Member, route: &RouteSettings) -> Option<(u64, Route)> {
    let mut settings = RouteSettings::new(vec![address_of(member)?]);
    // It waits for the origin itself.
    settings.response_timeout = route.response_timeout + route.connect_timeout + MARGIN;
    settings.stall_timeout = route.stall_timeout + MARGIN;
    Some((member.id, Route::new(settings)))
}

/// Where a member serves. If it listens on all its addresses, or behind a proxy on its own machine, that of its cluster listener is
/// tried.
fn address_of(member: &Member) -> Option<OriginAddress> {
    let uri: Uri = member.http.parse().ok()?;
    let scheme: Scheme = uri.scheme()?.clone();
    let mut authority: Authority = uri.authority()?.clone();
    if let Ok(address) = authority.as_str().parse::<SocketAddr>()
        && (address.ip().is_unspecified() || address.ip().is_loopback())
    {
        let known = member.addresses.iter().find_map(|text| text.parse::<SocketAddr>().ok())?;
        let ip: IpAddr = known.ip();
        authority = SocketAddr::new(ip, address.port()).to_string().parse().ok()?;
    }
    Some(OriginAddress::Server { scheme, authority, path: None })
}
