//! The promises of a mirror. They hold for every order of events.
use std::borrow::Cow;
use std::time::Duration;

use straightway_caching::ContentRange;
use straightway_mirrors::DocumentFilter;
use straightway_proxy::PublicUrl;

use super::scenario::{Kind, Mirror};
use super::service::{Log, SIGNED, bytes, index};
use crate::clients::{range, refuses_gzip};
use crate::content::satisfiable;
use crate::history::{Exchange, History, PurgeCall, State, Visit};
use crate::oracle::{MAX_FAILURES, Violation, count_refused_stores, parts};
use crate::scenario::{Condition, Fault, Ranges, Scenario, Scope, Validator, Wants};
use crate::tally::{Excuse, Tally};
use crate::{fills, reasons};

/// After this time without an answer, a mirror takes its service for unreachable.
const PATIENCE: Duration = Duration::from_secs(4);

/// Redirects that one client may cause: for the name, for the first bytes, and for the fill.
const REDIRECTS_PER_CLIENT: usize = 3;

type Verdict = Result<(), &'static str>;

pub(super) fn judge(
    mirror: Mirror,
    scenario: &Scenario,
    history: &History,
    log: &Log,
    tally: &Tally,
) -> Result<(), Violation> {
    let leak = log.has_leaked_credentials.then_some("credentials stay with the origin");
    if let Some(rule) = history.stuck.or(leak) {
        return Err(Violation { rule, client: None });
    }
    count_refused_stores(scenario, history, tally);
    judge_fill(mirror, scenario, history, log).map_err(|rule| Violation { rule, client: None })?;
    history.visits.iter().enumerate().try_for_each(|(number, visit)| {
        let case = Case { mirror, scenario, history, log, tally, visit };
        let verdict = case
            .judge_coding(number)
            .and_then(|()| case.judge())
            .and_then(|()| reasons::of_mirror(visit));
        verdict.map_err(|rule| Violation { rule, client: Some(number) })
    })
}

fn judge_fill(mirror: Mirror, scenario: &Scenario, history: &History, log: &Log) -> Verdict {
    fills::backs_off(history)?;
    if !fills::is_undisturbed(scenario, history) || mirror.is_private || log.has_flipped {
        return Ok(());
    }
    fills::cost(scenario, history)?;
    // A signature that expires before all running ranges have used it cannot serve them all.
    require(
        mirror.signature_uses < fills::MAX_REQUESTS
            || log.redirects <= REDIRECTS_PER_CLIENT * history.visits.len() + log.expired.len(),
        "a signed URL is asked for once, and renewed once for all ranges",
    )
}

fn require(holds: bool, rule: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(rule) }
}

/// Decodes as much of its body as the client has.
fn text_of(visit: &Visit) -> Cow<'_, [u8]> {
    if visit.field("content-encoding").is_none() {
        return Cow::Borrowed(&visit.body);
    }
    let mut filter = DocumentFilter::new(true, None);
    let mut rest = &visit.body[..];
    let mut text = Vec::new();
    while !rest.is_empty() {
        rest = &rest[filter.step(rest, &mut text).expect("gzip")..];
    }
    if visit.state == State::Complete {
        filter.finish(&mut text).expect("whole gzip");
    }
    Cow::Owned(text)
}

/// One client of a run.
struct Case<'a> {
    mirror: Mirror,
    scenario: &'a Scenario,
    history: &'a History,
    log: &'a Log,
    tally: &'a Tally,
    visit: &'a Visit,
}

impl Case<'_> {
    fn judge(&self) -> Verdict {
        let visit = self.visit;
        let is_internal = visit.headers.iter().any(|(name, value)| {
            name.as_str().starts_with("straightway-")
                || matches!(name.as_str(), "location" | "set-cookie")
                || value.to_str().is_ok_and(|value| value.contains(SIGNED))
        });
        require(!is_internal, "no client gets a redirect, a cookie or a field of the node's own")?;
        let is_served = matches!(visit.status, 200 | 206 | 304 | 416);
        let has_ended_well =
            visit.state == State::Complete && is_served || visit.state == State::Left;
        require(
            has_ended_well || self.may_go_without(),
            "a client whose origin behaves gets its whole response",
        )?;
        if !is_served {
            return Ok(());
        }
        require(
            !self.mirror.is_private || self.log.admitted.contains(&visit.client.user),
            "private content reaches only users that the origin has let read",
        )?;
        require(!self.has_lost_access(), "lost access ends")?;
        require(
            self.history.purges.iter().all(|purge| self.obeys(purge)),
            "a response that is older than an answered purge",
        )?;
        let (first, last) = if visit.client.is_abroad {
            (0, self.history.version)
        } else {
            (visit.version, visit.version)
        };
        let rule = if self.mirror.wants_index(&visit.client) {
            "the links of an index lead to the client's address of the node"
        } else {
            "a client gets the bytes that it has asked for, with the promised digest"
        };
        require((first..=last).any(|version| self.is_of(version)), rule)?;
        require(
            !self.mirror.has_long_index
                || (self.oldest_page()..=last).any(|version| self.is_of(version)),
            "no compressed copy outlasts the purge of its page",
        )
    }

    /// The version that the service had at the last purge before this client.
    fn oldest_page(&self) -> usize {
        let purges = self.history.purges.iter().filter(|purge| purge.ended < self.visit.began);
        purges.map(|purge| purge.version).max().unwrap_or(0)
    }

    fn judge_coding(&self, number: usize) -> Verdict {
        let visit = self.visit;
        if !self.mirror.wants_index(&visit.client) {
            return Ok(());
        }
        let coding = visit.field("content-encoding");
        if refuses_gzip(number) {
            require(coding.is_none(), "no client gets a coding that it has not accepted")?;
        } else {
            require(coding.is_some() || visit.body.len() < 2000, "a long page is compressed")?;
        }
        let etag = visit.field("etag");
        let shares_etag = |other: &Visit| {
            other.status == 200
                && other.field("etag") == etag
                && other.field("content-encoding") != coding
        };
        require(
            visit.status != 200 || etag.is_none() || !self.history.visits.iter().any(shares_etag),
            "each coding has its own ETag",
        )
    }

    fn has_failures(&self) -> bool {
        self.history.exchanges.iter().any(|exchange| exchange.fault.is_failure())
    }

    fn may_go_without(&self) -> bool {
        let visit = self.visit;
        let history = self.history;
        // No client of a crowd may suffer from another one, or from a new version.
        if self.mirror.has_long_index && !self.has_failures() {
            return false;
        }
        let is_throttled = visit.status == 429
            && history.visits.len() > 1
            && history
                .exchanges
                .iter()
                .any(|exchange| exchange.fault == Fault::Throttle && exchange.began > visit.began);
        let has_begun = matches!(visit.status, 200 | 206 | 304 | 416);
        let failures =
            history.exchanges.iter().filter(|exchange| exchange.fault.is_failure()).count();
        let resource = &self.scenario.resource;
        let has_no_rest = resource.ranges == Ranges::Ignored
            || visit.client.wants == Wants::TwoRanges
            || visit.status == 416
            || self.mirror.wants_index(&visit.client);
        !self.mirror.lets_read(visit.client.user, history.version)
            || is_throttled
            || self.tally.excuses(&[
                (Excuse::WrongByte, self.log.has_flipped),
                (Excuse::FailedService, !has_begun && failures > 0),
                // The origin cannot continue a version that it has replaced.
                (Excuse::Replaced, visit.client.is_abroad && history.version > 0),
                (
                    Excuse::NotResumable,
                    resource.validator != Validator::Strong
                        || (failures > 0 || history.has_lost_member) && has_no_rest,
                ),
                (Excuse::ManyFailures, failures > MAX_FAILURES),
                (Excuse::Crowded, history.is_crowded()),
            ])
    }

    /// After a purge of its path, a client gets nothing before the service has answered for that path again. The bytes may be those of
    /// a blob that has stayed. After a soft purge, it is enough that the service has failed or was slow.
    fn obeys(&self, purge: &PurgeCall) -> bool {
        let visit = self.visit;
        let history = self.history;
        let version = (!visit.client.is_abroad).then_some(visit.version);
        let is_covered = match purge.scope {
            Scope::Key => version == Some(purge.version),
            Scope::Prefix | Scope::Tag => true,
            Scope::OtherTag => false,
        };
        if !is_covered || !purge.has_succeeded || purge.ended >= visit.began {
            return true;
        }
        let path = format!("/{} ", self.mirror.kind.path(version));
        let is_answer = |exchange: &Exchange| exchange.is_answer() || exchange.status == 302;
        let is_outage = |exchange: &Exchange| purge.is_soft && exchange.fault != Fault::None;
        let mut since = history
            .exchanges
            .iter()
            .filter(|exchange| (purge.began..=visit.answered).contains(&exchange.began));
        since.any(|exchange| {
            exchange.request.contains(&path) && is_answer(exchange) || is_outage(exchange)
        }) || self.tally.excuses(&[(
            Excuse::Impatient,
            purge.is_soft && visit.served == "stale" && history.elapsed >= PATIENCE,
        )])
    }

    /// Whether the node had to ask the origin for this client, which the origin refuses by now.
    fn has_lost_access(&self) -> bool {
        let visit = self.visit;
        let history = self.history;
        let may_be_joined = |other: &Visit| {
            other.version < visit.version
                && (other.state != State::Complete || other.ended > visit.began)
        };
        self.mirror.always_asks
            && !self.mirror.lets_read(visit.client.user, visit.version)
            && history.elapsed < PATIENCE
            && history.exchanges.iter().all(|exchange| exchange.fault == Fault::None)
            && !history.visits.iter().any(may_be_joined)
    }

    /// Whether the response is a right one for this version.
    fn is_of(&self, version: usize) -> bool {
        let visit = self.visit;
        let resource = &self.scenario.resource;
        let whole = if self.mirror.wants_index(&visit.client) {
            let public =
                visit.client.public_url.map(|url| url.parse::<PublicUrl>().expect("an address"));
            let root = format!("{}/pypi/", public.as_ref().map_or("", PublicUrl::prefix));
            Cow::Owned(index(self.mirror, resource, &root, version).into_bytes())
        } else {
            Cow::Borrowed(bytes(resource, version))
        };
        let asked = range(resource, &visit.client).map(|field| satisfiable(&field, whole.len()));
        let part =
            visit.field("content-range").and_then(|value| ContentRange::parse(value.as_bytes()));
        match (visit.status, asked, part) {
            (304, ..) => {
                visit.client.condition == Condition::IfNoneMatch(version)
                    || self.history.copy_of(visit).is_some_and(|copy| text_of(copy) == whole)
            }
            (416, Some(asked), _) => asked.is_empty(),
            (200, ..) if visit.client.wants == Wants::Head => {
                visit.field("content-encoding").is_some()
                    || visit
                        .field("content-length")
                        .is_none_or(|len| len == whole.len().to_string())
            }
            (200, ..) => self.has(&whole, true),
            (206, Some(asked), Some(part)) => {
                let [start, end] = [part.bytes().start, part.bytes().end]
                    .map(|at| usize::try_from(at).expect("an offset"));
                part.complete_len() == whole.len() as u64
                    && asked.first().is_some_and(|first| first.start == start)
                    && self.has(&whole[start..end], part.is_complete())
            }
            (206, Some(asked), None) => {
                let boundary =
                    visit.field("content-type").and_then(|value| value.split_once("boundary="));
                // A range may be sent before its file is verified.
                boundary.is_some_and(|(_, boundary)| {
                    visit.state != State::Complete
                        || self.log.has_flipped
                        || parts(&visit.body, boundary, &whole, &asked).is_ok()
                })
            }
            _ => false,
        }
    }

    /// Whether the client has these bytes, or their beginning if it has not come to the end.
    fn has(&self, expected: &[u8], is_whole: bool) -> bool {
        let body = &*text_of(self.visit);
        let is_complete = self.visit.state == State::Complete;
        // Only an index that can be read promises a digest.
        let index = self.mirror.kind.path(None);
        let is_refused = |exchange: &Exchange| {
            exchange.status == 401 || exchange.status == 429 && exchange.request.contains(&index)
        };
        let is_unpromised = self.mirror.kind == Kind::PyPi
            && (self.has_failures() || self.history.exchanges.iter().any(is_refused));
        let may_be_wrong = self.log.has_flipped
            && !self.mirror.wants_index(&self.visit.client)
            && (!is_complete || !is_whole || is_unpromised);
        (body.len() == expected.len() || !is_complete)
            && (may_be_wrong || expected.starts_with(body))
    }
}
