//! [`Accounts`]: the standing of each login at an origin: its remaining quota, and whether the origin refuses it.
//!
//! Clients' requests always go to the service. The node's own work leaves them a share of each quota: beyond that, it gets a 429 with
//! `Retry-After` from here, and waits by itself. So no fetch that a client could join is ever asleep.
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, RANGE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use parking_lot::Mutex;
use straightway_caching::CACHE_STATUS;
use straightway_mirrors::Family;
use tokio::time::Instant;

use crate::bounded_table::BoundedTable;
use crate::request::{ProxyRequest, WARM_HEADER};
use crate::route::{OriginAddress, Route, Routes};
use crate::store::responses::now;
use crate::upstream::counters::OriginStats;
use crate::upstream::quota::{Quota, count_as_quota, is_over_allowance};
use crate::upstream::{
    FollowedResponse, FromBackup, FromTokenService, LoginRefused, OriginBody, OriginError,
    RequestedUrl, fields,
};

/// Marks a request for which neither a client nor a command waits.
pub(crate) const BACKGROUND_HEADER: &str = "straightway-background";
/// The [`BACKGROUND_HEADER`] value of a question about a right.
pub(crate) const BACKGROUND_PROOF: &str = "proof";
/// The [`WARM_HEADER`] value with which a keep replaces the kept bytes of a file that its service has changed.
pub const WARM_TO_REPLACE: &str = "replace";
/// The [`WARM_HEADER`] value of a repair, which is held back only in the background.
pub(crate) const WARM_FOR_REPAIR: &str = "repair";
/// The node's own work leaves `1 / CLIENT_SHARE_DIVISOR` of a quota to clients.
const CLIENT_SHARE_DIVISOR: u64 = 5;
/// Maximum number of entries in each table.
const MAX_ACCOUNTS: usize = 1024;
/// Minimum time between two equal warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// The quotas and refusals that origins have reported to this node.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    hasher: RandomState,
    /// By the hash of the origin, the login and the [`QuotaBucket`]. A refusal by a hub's storage has a further entry.
    windows: Mutex<HashMap<u64, QuotaWindow>>,
    /// By origin and `credentials_file`.
    refused_logins: BoundedTable<(), MAX_ACCOUNTS>,
    warnings: BoundedTable<(), MAX_ACCOUNTS>,
}

/// The account to which one request is charged.
pub(crate) struct Account<'a> {
    accounts: &'a Accounts,
    route: &'a Route,
    origin: String,
    key: u64,
    has_route_login: bool,
    /// Whether the service does not count the request.
    is_free: bool,
    urgency: Urgency,
    sent_at: Instant,
}

/// The requests that a service counts together.
#[derive(PartialEq, Eq, Hash)]
enum QuotaBucket {
    HubFiles,
    Manifests,
    Other,
}

#[derive(Clone, Copy)]
enum Urgency {
    /// A client's request, a free one, a command's repair, or the rest of a file that clients may be reading.
    Immediate,
    /// It may use the clients' share, because it saves them a request for each file.
    Proof,
    Warm,
    Background,
}

/// The latest state of one quota.
#[derive(Debug)]
struct QuotaWindow {
    origin: String,
    remaining: u64,
    limit: u64,
    learned_at: Instant,
    ends_at: Instant,
    /// Whether the service has answered 429.
    is_enforced: bool,
    has_held_back: bool,
    /// Each request that is on its way holds a clone, because `remaining` does not count it yet.
    in_flight: Arc<()>,
}

/// Marks a request as background work, which yields to clients when a quota runs low.
pub(crate) fn mark_as_background(headers: &mut HeaderMap) {
    headers.insert(BACKGROUND_HEADER, HeaderValue::from_static("?1"));
}

impl Accounts {
    /// The account for a request with `method` and `headers`, which the node sends on behalf of `request`.
    pub(crate) fn of_step<'a>(
        &'a self,
        request: &'a ProxyRequest,
        method: &Method,
        headers: &HeaderMap,
    ) -> Account<'a> {
        let route = &*request.route;
        let route_login = route.settings.credentials.as_ref();
        let step = request.mirror_request.as_deref();
        let login = match step {
            Some(step) => step.credentials.as_ref().or(route_login),
            None if route.preset().is_none() && fields::is_read_only(method, headers) => {
                headers.get(AUTHORIZATION).or(route_login)
            }
            None => headers.get(AUTHORIZATION),
        };
        let other_server =
            step.and_then(|step| step.located.external_url.as_ref()).and_then(|url| {
                let scheme = url.scheme()?.clone();
                let authority = url.authority()?.clone();
                let is_direct = !route.is_origin(url) && !route.has_centre();
                is_direct.then(|| {
                    OriginAddress::Server { scheme, authority, path: None }.name_in_statistics()
                })
            });
        let has_route_login = login.is_some() && login == route_login && other_server.is_none();
        let origin = other_server.unwrap_or_else(|| first_origin(route));
        let bucket = QuotaBucket::of(request);
        let is_free = bucket == QuotaBucket::Manifests && method == Method::HEAD;
        let is_warm =
            request.headers.get(WARM_HEADER).is_some_and(|value| value != WARM_FOR_REPAIR);
        let background = request.headers.get(BACKGROUND_HEADER);
        let urgency = match () {
            () if is_free => Urgency::Immediate,
            () if background.is_some_and(|value| value == BACKGROUND_PROOF) => Urgency::Proof,
            () if background.is_some() => Urgency::Background,
            () if is_warm => Urgency::Warm,
            () => Urgency::Immediate,
        };
        // A centre relays the quotas of several hosts.
        let host = step.and_then(|step| step.located.place.host.as_ref());
        let key = self.hasher.hash_one((&origin, host, login.map(HeaderValue::as_bytes), bucket));
        Account {
            accounts: self,
            route,
            origin,
            key,
            has_route_login,
            is_free,
            urgency,
            sent_at: Instant::now(),
        }
        .for_range(headers.get(RANGE))
    }

    /// Adds the used-up quotas and the refused logins of the current routes to the statistics.
    pub(crate) fn add_to(&self, routes: &Routes, servers: &mut [OriginStats]) {
        let now = Instant::now();
        for server in servers {
            let mut online_routes = routes.iter().filter(|route| !route.settings.offline);
            server.refuses_credentials = online_routes.any(|route| {
                self.refused_logins.get(login_key(&server.origin, route)).is_some()
                    && first_origin(route) == server.origin
            });
            let windows = self.windows.lock();
            let used_up = windows
                .values()
                .filter(|window| window.origin == server.origin && window.is_used_up());
            server.quota_wait_secs = used_up.map(|window| window.secs_left(now)).max().unwrap_or(0);
        }
    }
}

impl Account<'_> {
    /// Lets a request pass that continues a download at `range`.
    pub(crate) fn for_range(self, range: Option<&HeaderValue>) -> Self {
        let is_begun = range.is_some_and(|range| !range.as_bytes().starts_with(b"bytes=0-"));
        if is_begun { Self { urgency: Urgency::Immediate, ..self } } else { self }
    }

    /// Runs `exchange`, which asks the service, and reads its response. Answers 429 instead if the request must wait for the quota.
    pub(crate) async fn send(
        &self,
        exchange: impl Future<Output = Result<Response<OriginBody>, OriginError>>,
    ) -> Result<Response<OriginBody>, OriginError> {
        let admission = self
            .accounts
            .windows
            .lock()
            .get_mut(&self.key)
            .map(|window| window.admit(self.urgency, self.sent_at));
        if let Some(Err(wait_secs)) = admission {
            self.warn_of_quota(wait_secs);
            let mut response = Response::new(OriginBody::empty());
            *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
            response.headers_mut().insert(RETRY_AFTER, wait_secs.into());
            return Ok(response);
        }
        let mut response = exchange.await?;
        count_as_quota(self.route.preset(), &mut response);
        self.read(&mut response);
        Ok(response)
    }

    /// Reads the last response too, if the service has redirected to itself. Other servers count for this account only if
    /// they enforce its allowance.
    pub(crate) fn read_redirected(&self, followed: &mut FollowedResponse) {
        count_as_quota(self.route.preset(), &mut followed.response);
        let FollowedResponse { response, redirects, is_cross_server, .. } = followed;
        let is_refused = is_over_allowance(response.headers());
        if !redirects.is_empty() && (!*is_cross_server || is_refused) {
            self.read(response);
        }
        // The hub itself may go on serving small files, so only an answer of its storage ends the storage's refusal.
        if *is_cross_server && response.extensions().get::<FromBackup>().is_none() {
            let status = response.status();
            let quota =
                if is_refused { Quota::of(status, response.headers(), now()) } else { None };
            self.note_quota(self.accounts.hasher.hash_one((self.key, "storage")), status, quota);
        }
    }

    /// Learns from a response. Adds `Retry-After` to a mirror's 429 that names its time in another way, because most clients know no other.
    pub(super) fn read(&self, response: &mut Response<OriginBody>) {
        let status = response.status();
        let quota = self.route.preset().and_then(|_| Quota::of(status, response.headers(), now()));
        if let Some(quota) = quota
            && status == StatusCode::TOO_MANY_REQUESTS
            && !is_over_allowance(response.headers())
        {
            response.headers_mut().entry(RETRY_AFTER).or_insert(quota.reset.as_secs().into());
        }
        if response.extensions().get::<FromBackup>().is_some() {
            return;
        }
        self.note_quota(self.key, status, quota);
        let url = response.extensions().get::<RequestedUrl>();
        if self.has_route_login && url.is_none_or(|url| self.route.is_origin(&url.0)) {
            self.note_login(response);
        }
    }

    fn note_quota(&self, key: u64, status: StatusCode, quota: Option<Quota>) {
        let now = Instant::now();
        let is_enforced = status == StatusCode::TOO_MANY_REQUESTS;
        let mut windows = self.accounts.windows.lock();
        let known = windows.get(&key);
        // Responses overtake each other, so only a request that was sent later can show that more is left.
        let is_overtaken = known.is_some_and(|known| {
            self.sent_at < known.learned_at
                && now < known.ends_at
                && quota.is_none_or(|quota| quota.remaining >= known.remaining)
        });
        if is_overtaken && !is_enforced {
            return;
        }
        let Some(Quota { remaining, limit, reset }) = quota else {
            if status.as_u16() < 400 && known.is_some_and(|known| known.remaining == 0) {
                windows.remove(&key);
            }
            return;
        };
        let window = QuotaWindow {
            origin: self.origin.clone(),
            remaining,
            limit: limit.unwrap_or(known.map_or(0, |known| known.limit).max(remaining)),
            learned_at: now,
            // A free request precedes each download of a tag, which would never get its turn if the wait began again.
            ends_at: known
                .filter(|_| self.is_free && !is_enforced)
                .map_or(now + reset, |known| known.ends_at),
            is_enforced,
            has_held_back: known
                .is_some_and(|known| known.has_held_back && remaining <= known.remaining),
            in_flight: known.map_or_default(|known| known.in_flight.clone()),
        };
        windows.insert(key, window);
        if windows.len() > MAX_ACCOUNTS
            && let Some((&oldest, _)) = windows.iter().min_by_key(|(_, window)| window.learned_at)
        {
            windows.remove(&oldest);
        }
        drop(windows);
        if remaining == 0 {
            self.warn_of_quota(reset.as_secs());
        }
    }

    fn note_login(&self, response: &Response<OriginBody>) {
        let key = login_key(&self.origin, self.route);
        if response.status().as_u16() < 400 {
            self.accounts.refused_logins.remove(key);
        } else if refuses_login(response) {
            self.accounts.refused_logins.insert(key, ());
            let route = &*self.route.settings.path;
            if self.may_warn(route) {
                tracing::warn!(
                    origin = self.origin,
                    route,
                    "an origin refuses the credentials_file of a route; put a valid login into the file, and reload"
                );
            }
        }
    }

    fn warn_of_quota(&self, wait_secs: u64) {
        if self.may_warn("quota") {
            tracing::warn!(
                origin = self.origin,
                wait_secs,
                "the quota of an origin is used up, or its rest is left to clients; warm and background repairs wait"
            );
        }
    }

    fn may_warn(&self, subject: &str) -> bool {
        let key = (&self.origin, subject);
        let is_due =
            self.accounts.warnings.get(key).is_none_or(|((), age)| age >= WARNING_INTERVAL);
        if is_due {
            self.accounts.warnings.insert(key, ());
        }
        is_due
    }
}

impl QuotaBucket {
    fn of(request: &ProxyRequest) -> Self {
        let path = request.target.path_and_query.path();
        match request.preset() {
            Some(preset) if preset.family() == Family::Hub => {
                let is_file = path.contains("/resolve/") || path.contains("/resolve-cache/");
                if is_file { Self::HubFiles } else { Self::Other }
            }
            Some(preset)
                if preset.family() == Family::Image
                    && path.rsplit('/').nth(1) == Some("manifests") =>
            {
                Self::Manifests
            }
            _ => Self::Other,
        }
    }
}

impl QuotaWindow {
    /// Returns a guard that counts the request as in flight, or else the seconds that it must wait.
    fn admit(&mut self, urgency: Urgency, now: Instant) -> Result<Arc<()>, u64> {
        let in_flight = Arc::strong_count(&self.in_flight) as u64 - 1;
        let is_low = now < self.ends_at
            && self.remaining.saturating_sub(in_flight) <= self.limit / CLIENT_SHARE_DIVISOR;
        let must_wait = match urgency {
            Urgency::Immediate => false,
            Urgency::Proof => is_low && self.remaining <= in_flight,
            // After a 429, clients have nothing to lose, and `warm` waits by itself. A new run may ask, because the quota may have been raised.
            Urgency::Warm => is_low && !self.is_enforced,
            Urgency::Background => is_low,
        };
        if must_wait {
            self.has_held_back = true;
            return Err(self.secs_left(now));
        }
        Ok(self.in_flight.clone())
    }

    fn is_used_up(&self) -> bool {
        self.remaining == 0 || self.has_held_back
    }

    fn secs_left(&self, now: Instant) -> u64 {
        let left = self.ends_at.saturating_duration_since(now);
        left.as_secs() + u64::from(left.subsec_nanos() > 0)
    }
}

fn first_origin(route: &Route) -> String {
    route.settings.origins.first().map_or_default(OriginAddress::name_in_statistics)
}

fn login_key<'a>(origin: &'a str, route: &'a Route) -> (&'a str, Option<&'a [u8]>) {
    (origin, route.settings.credentials.as_ref().map(HeaderValue::as_bytes))
}

/// Whether a response refuses the login itself. Services also answer 401 for a repository that is unknown or closed to a valid login.
fn refuses_login(response: &Response<OriginBody>) -> bool {
    if response.extensions().get::<FromTokenService>().is_some() {
        return response.extensions().get::<LoginRefused>().is_some();
    }
    let says = |name: &str, words: &str| {
        let mut lines = response.headers().get_all(name).iter();
        lines.any(|line| line.to_str().is_ok_and(|line| line.contains(words)))
    };
    let is_relayed = says(CACHE_STATUS.as_str(), "straightway");
    let is_about_repository =
        says("x-error-code", "Repo") && !says("x-error-message", "Invalid credentials");
    let is_token_challenge = says(WWW_AUTHENTICATE.as_str(), "Bearer realm=\"http");
    response.status() == StatusCode::UNAUTHORIZED
        && !is_relayed
        && !is_about_repository
        && !is_token_challenge
}
