//! The record of a run: what the origin was asked, what the clients got, and in which order.
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use parking_lot::Mutex;
use straightway_proxy::Reason;

use crate::content::Content;
use crate::scenario::{Caching, Client, Condition, Fault, Scope, User, Wants};
use crate::tally::Situation;

/// The position of an event among all events of a run.
pub(crate) type Tick = u64;
/// The tick of an event that has not happened.
pub(crate) const NEVER: Tick = Tick::MAX;

/// Refusals in a row that a download survives.
const PATIENT_REQUESTS: usize = 6;

/// Collects the [`History`] while the scenario runs.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    ticks: AtomicU64,
    pub(crate) history: Mutex<History>,
}

impl Recorder {
    /// Notes that something has moved.
    pub(crate) fn tick(&self) -> Tick {
        self.ticks.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn note(&self, situation: Situation) {
        self.history.lock().situations.insert(situation);
    }

    pub(crate) fn now(&self) -> Tick {
        self.ticks.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) exchanges: Vec<Exchange>,
    pub(crate) visits: Vec<Visit>,
    pub(crate) purges: Vec<PurgeCall>,
    pub(crate) restarts: Vec<Tick>,
    /// The origin's current version.
    pub(crate) version: usize,
    /// Time on the paused clock.
    pub(crate) elapsed: Duration,
    /// Whether the cache refused a store, and had got enough bytes for that. It does so if its reclaimer gets no processor for a moment.
    pub(crate) lacked_space: bool,
    pub(crate) has_lost_slices: bool,
    /// The bytes of the slices that the cache had after the last crash.
    pub(crate) surviving_bytes: usize,
    /// Whether a member may have lost the one that was sending it a body.
    pub(crate) has_lost_member: bool,
    /// The situations that the exchanges and visits do not show.
    pub(crate) situations: BTreeSet<Situation>,
    /// What the run waited for in vain.
    pub(crate) stuck: Option<&'static str>,
}

/// A request that the origin got, and its response.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// The number of the client whose fields the request has.
    pub(crate) client: Option<usize>,
    pub(crate) user: User,
    /// The method, the target, the range and the conditions.
    pub(crate) request: String,
    pub(crate) range: Option<String>,
    pub(crate) status: u16,
    pub(crate) body_bytes: usize,
    /// Whether the origin has sent all of the response, and kept the connection, and the proxy was not stopping.
    pub(crate) is_sent: bool,
    pub(crate) caching: Caching,
    pub(crate) content: Content,
    pub(crate) fault: Fault,
    pub(crate) began: Tick,
    pub(crate) ended: Tick,
}

/// A client's request, and what it got.
#[derive(Debug)]
pub(crate) struct Visit {
    pub(crate) client: Client,
    /// The origin's version when the client began.
    pub(crate) version: usize,
    /// 0 without a response.
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
    /// The body, if the proxy had it in memory. Holding it keeps its address from being used again.
    pub(crate) buffer: Option<Bytes>,
    /// How the proxy says that it answered. It proves nothing about the content.
    pub(crate) served: String,
    pub(crate) reason: Option<Reason>,
    pub(crate) state: State,
    pub(crate) began: Tick,
    pub(crate) answered: Tick,
    pub(crate) ended: Tick,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum State {
    Running,
    Paused,
    Complete,
    Left,
    Failed(String),
}

#[derive(Debug)]
pub(crate) struct PurgeCall {
    pub(crate) scope: Scope,
    /// The origin's version when it began.
    pub(crate) version: usize,
    pub(crate) is_soft: bool,
    pub(crate) began: Tick,
    pub(crate) ended: Tick,
    pub(crate) has_succeeded: bool,
}

impl History {
    /// The earlier response that `visit` revalidates with [`Condition::HasLastCopy`].
    pub(crate) fn copy_of(&self, visit: &Visit) -> Option<&Visit> {
        if visit.client.condition != Condition::HasLastCopy {
            return None;
        }
        self.visits.iter().rfind(|earlier| {
            earlier.ended < visit.began
                && earlier.state == State::Complete
                && earlier.status == 200
                && earlier.client.wants != Wants::Head
        })
    }

    /// The responses with a body that the origin is sending.
    pub(crate) fn transfers(&self) -> usize {
        self.exchanges
            .iter()
            .filter(|exchange| exchange.ended == NEVER && exchange.body_bytes > 0)
            .count()
    }

    /// Whether several clients have met so many refusals that one of them may have run out of patience.
    pub(crate) fn is_crowded(&self) -> bool {
        let refused = self.exchanges.iter().filter(|exchange| exchange.fault == Fault::Throttle);
        self.visits.len() > 1 && refused.count() > PATIENT_REQUESTS
    }
}

impl Exchange {
    /// Whether the response says something about the content.
    pub(crate) fn is_answer(&self) -> bool {
        matches!(self.status, 200 | 206 | 304 | 416)
    }

    /// Whether the origin has refused the request with this status.
    pub(crate) fn is_refused_with(&self, status: u16) -> bool {
        self.status == status && matches!(self.fault, Fault::Refuse(_) | Fault::Throttle)
    }

    pub(crate) fn is_broken(&self) -> bool {
        matches!(self.fault, Fault::Cut(_) | Fault::Stall(_))
    }
}

impl Visit {
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

impl std::fmt::Display for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (number, exchange) in self.exchanges.iter().enumerate() {
            let Exchange { client, request, status, content, fault, began, ended, .. } = exchange;
            let content = content.number();
            writeln!(
                f,
                "  exchange {number} at {began}..{ended} for {client:?}: {request} -> {status}, content {content}, {fault:?}"
            )?;
        }
        for (number, visit) in self.visits.iter().enumerate() {
            let Visit { status, headers, served, reason, state, began, ended, .. } = visit;
            let len = visit.body.len();
            writeln!(
                f,
                "  client {number} at {began}..{ended}: {status} {served} {reason:?}, {len} bytes, {state:?}, {headers:?}"
            )?;
        }
        self.restarts.iter().try_for_each(|tick| writeln!(f, "  restart at {tick}"))?;
        self.purges.iter().try_for_each(|purge| writeln!(f, "  {purge:?}"))
    }
}
