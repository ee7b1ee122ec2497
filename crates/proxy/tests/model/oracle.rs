//! Judges a run by what the origin said and did. It uses none of the proxy's rules of caching.
use std::ops::Range;
use std::time::Duration;

use crate::clients::{condition, range};
use crate::content::{Content, satisfiable};
use crate::history::{Exchange, History, State, Tick, Visit};
use crate::scenario::{
    Caching, Condition, Fault, Framing, MAX_BODY_BYTES, Ranges, Resource, SMALL_OBJECT_BYTES,
    Scenario, Scope, Store, User, Validator, Vary, Wants,
};
use crate::tally::{Excuse, Tally};
use crate::{fills, reasons};

/// Failures of the origin that one download must survive.
pub(crate) const MAX_FAILURES: usize = 2;
/// Requests after which a download may give up on servers with other tags. A signed request has the fewest ways to ask.
const UNLUCKY_REQUESTS: usize = 3;

/// A broken promise.
#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) rule: &'static str,
    pub(crate) client: Option<usize>,
}

type Verdict = Result<(), &'static str>;

pub(crate) fn judge(
    scenario: &Scenario,
    history: &History,
    tally: &Tally,
) -> Result<(), Violation> {
    if let Some(rule) = history.stuck {
        return Err(Violation { rule, client: None });
    }
    for (number, visit) in history.visits.iter().enumerate() {
        let case = Case { scenario, resource: &scenario.resource, history, tally, number, visit };
        let verdict = case.judge().and_then(|()| reasons::of_route(scenario, history, number));
        verdict.map_err(|rule| Violation { rule, client: Some(number) })?;
    }
    count_refused_stores(scenario, history, tally);
    let verdict = if fills::is_undisturbed(scenario, history) {
        fills::cost(scenario, history)
    } else {
        fills::backs_off(history)
    };
    verdict.and(asked_once(scenario, history)).map_err(|rule| Violation { rule, client: None })
}

/// Several rules give way to a lack of space, so each run in which a cache with room has refused a store counts.
pub(crate) fn count_refused_stores(scenario: &Scenario, history: &History, tally: &Tally) {
    tally.excuses(&[(Excuse::LackedSpace, history.lacked_space && scenario.store != Store::Full)]);
}

/// Whether a client may have to keep the pace of one that has paused. That is so if the origin has shown that it will not send the same
/// bytes again: going ahead would cut the other download.
pub(crate) fn may_be_held_back(resource: &Resource, history: &History, number: usize) -> bool {
    let visit = &history.visits[number];
    let is_refused = |exchange: &Exchange| {
        exchange.client == Some(number)
            && exchange.began > visit.answered
            && exchange.is_answer()
            && visit.field("x-content") != Some(&exchange.content.number().to_string())
    };
    !resource.validator.is_safe()
        && history.visits.iter().any(|other| other.state == State::Paused)
        && history.exchanges.iter().any(is_refused)
}

fn require(holds: bool, rule: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(rule) }
}

/// One client of a run.
struct Case<'a> {
    scenario: &'a Scenario,
    resource: &'a Resource,
    history: &'a History,
    tally: &'a Tally,
    number: usize,
    visit: &'a Visit,
}

impl Case<'_> {
    fn judge(&self) -> Verdict {
        let asked = range(self.resource, &self.visit.client);
        require(
            self.caused_exchanges()
                .all(|exchange| exchange.user != User::Signed || exchange.range == asked),
            "a signed request is changed",
        )?;
        match self.visit.status {
            0 if self.visit.state == State::Left => Ok(()),
            0 => require(
                self.caused_exchanges()
                    .any(|exchange| !exchange.is_answer() || exchange.is_broken())
                    || self
                        .tally
                        .excuses(&[(Excuse::ManyFailures, self.failures() > MAX_FAILURES)]),
                "no response, although the origin did not fail this client",
            ),
            200 | 206 | 304 | 416 => {
                let content = self.content()?;
                self.fields()?;
                self.cookies()?;
                self.status(content)?;
                // A body that starts anew is that of the new request, which the weak tag calls the same.
                let is_anew = || {
                    self.resource.validator == Validator::Weak
                        && self.caused_exchanges().any(|exchange| {
                            exchange.is_answer() && self.body(exchange.content).is_ok()
                        })
                };
                self.body(content).or_else(|rule| {
                    let is_equivalent = is_anew() || self.is_relabelled(content);
                    require(self.tally.excuses(&[(Excuse::WeakTag, is_equivalent)]), rule)
                })
            }
            status => require(
                self.caused_exchanges().any(|exchange| exchange.is_refused_with(status)),
                "an error that the origin did not give to this client",
            ),
        }
    }

    /// Whether a `HEAD` has given its fields to an earlier body that its weak tag calls the same (RFC 9111 §4.3.5).
    fn is_relabelled(&self, content: Content) -> bool {
        let answers = || self.history.exchanges.iter().filter(|exchange| exchange.is_answer());
        self.resource.validator == Validator::Weak
            && answers().any(|head| head.request.starts_with("HEAD") && head.content == content)
            && answers().any(|earlier| {
                earlier.content.is_equivalent(content, self.resource)
                    && self.body(earlier.content).is_ok()
            })
    }

    /// The exchanges that the client caused.
    fn caused_exchanges(&self) -> impl Iterator<Item = &Exchange> {
        self.history.exchanges.iter().filter(|exchange| self.is_own(exchange))
    }

    fn is_own(&self, exchange: &Exchange) -> bool {
        exchange.client == Some(self.number) && exchange.user == self.visit.client.user
    }

    /// The content of the response. The origin must have given or confirmed it to this client, or to all, since the last purge.
    fn content(&self) -> Result<Content, &'static str> {
        let answers = || self.history.exchanges.iter().filter(|exchange| exchange.is_answer());
        let named = self.visit.field("x-content").and_then(|number| number.parse::<usize>().ok());
        let is_named = |content: &Content| match (named, self.visit.status) {
            (Some(number), _) => content.number() == number,
            (None, 304) => self.has_tag_of(*content),
            (None, status) => {
                status == 416 && self.wanted(*content).is_some_and(|ranges| ranges.is_empty())
            }
        };
        let mut verdict = Err("a response that the origin never gave");
        for content in answers().map(|exchange| exchange.content).filter(is_named) {
            let mut sources = answers()
                .filter(|source| source.content.is_equivalent(content, self.resource))
                .filter(|source| source.began < self.visit.answered && self.may_answer(source))
                .peekable();
            verdict = match sources.peek() {
                None => Err("a response that was meant for another request"),
                Some(_) => Err("a response that is older than an answered purge"),
            };
            if sources.any(|source| source.began > self.purged()) {
                return Ok(content);
            }
        }
        verdict
    }

    /// When the last purge began that was answered before the client began. A soft one does not count if the origin has failed since.
    fn purged(&self) -> Tick {
        let purges = self.history.purges.iter().filter(|purge| purge.scope != Scope::OtherTag);
        let answered = purges.filter(|purge| purge.has_succeeded && purge.ended < self.visit.began);
        let has_failed_since = |tick: Tick| {
            let mut failures = self.history.exchanges.iter().filter(|other| !other.is_answer());
            failures.any(|failure| (tick..=self.visit.answered).contains(&failure.began))
        };
        let binding = answered.filter(|purge| !(purge.is_soft && has_failed_since(purge.began)));
        binding.map(|purge| purge.began).max().unwrap_or(0)
    }

    /// Whether the origin allows that a response answers this client.
    fn may_answer(&self, source: &Exchange) -> bool {
        if self.is_own(source) {
            return true;
        }
        let client = &self.visit.client;
        if source.content.variant != Content::of(self.resource, 0, client).variant
            || !self.may_see(source)
        {
            return false;
        }
        let is_equal = source.user == client.user;
        let has_waited = self.visit.began < self.in_flight_until(source);
        let is_outage = self
            .history
            .exchanges
            .iter()
            .any(|other| !other.is_answer() && other.began > source.began);
        match source.caching {
            Caching::MaxAge | Caching::Public | Caching::Revalidating => true,
            Caching::Unstated if self.scenario.has_ttl || self.resource.validator.has_date() => {
                true
            }
            Caching::Unstated | Caching::MaxAgeZero => is_equal && (has_waited || is_outage),
            Caching::NoCache => is_equal && has_waited,
            Caching::Expired => has_waited || is_outage,
            Caching::Private | Caching::NoStore => false,
        }
    }

    /// Until when a client can join an exchange. It stays in flight for the clients that wait for it, even if its own one has left.
    fn in_flight_until(&self, source: &Exchange) -> Tick {
        let cause = source.client.map_or(0, |number| self.history.visits[number].ended);
        self.history.visits[..self.number].iter().fold(source.ended.max(cause), |until, other| {
            let has_got = self.sources(other).flatten().any(|got| got.began == source.began);
            let has_waited = other.began < until && (has_got || other.status == 0);
            if has_waited { until.max(other.answered.min(other.ended)) } else { until }
        })
    }

    /// The exchanges whose fields a client got.
    fn sources(&self, visit: &Visit) -> impl Iterator<Item = Option<&Exchange>> {
        let traces = visit.headers.iter().filter(|(name, _)| name.as_str().starts_with("x-for-"));
        traces.map(|(_, value)| self.exchange(value.as_bytes()))
    }

    /// Whether the fields of a response may reach this client, at least after a validation.
    fn may_see(&self, source: &Exchange) -> bool {
        let is_equal = source.user == self.visit.client.user;
        let is_authorized = source.user.has_authorization();
        match source.caching {
            _ if self.is_own(source) => true,
            Caching::Private | Caching::NoStore => false,
            Caching::Public => true,
            Caching::Unstated if !self.scenario.has_ttl => {
                is_equal || source.user == User::Anonymous
            }
            _ => is_equal || !is_authorized,
        }
    }

    fn fields(&self) -> Verdict {
        let mut sources = self.sources(self.visit);
        require(
            sources.all(|source| source.is_some_and(|source| self.may_see(source))),
            "a field that was meant for another client",
        )
    }

    fn exchange(&self, number: &[u8]) -> Option<&Exchange> {
        self.history.exchanges.get(str::from_utf8(number).ok()?.parse::<usize>().ok()?)
    }

    fn cookies(&self) -> Verdict {
        let cookies = self.visit.headers.get_all("set-cookie");
        for cookie in &cookies {
            let source = cookie
                .as_bytes()
                .strip_prefix(b"exchange=")
                .and_then(|number| self.exchange(number));
            require(
                source.is_some_and(|source| self.is_own(source)),
                "the cookie of another client",
            )?;
        }
        // A client does not wait for a validation in the background.
        let is_due = self.resource.sets_cookie
            && !self.history.has_lost_member
            && self.resource.caching != Caching::Revalidating
            && self.caused_exchanges().any(|exchange| {
                exchange.is_answer()
                    && exchange.fault == Fault::None
                    && exchange.ended < self.visit.answered
            });
        require(!is_due || cookies.iter().next().is_some(), "the client's cookie is lost")
    }

    fn has_tag_of(&self, content: Content) -> bool {
        let tag = content.tag(self.resource, 0).map(|tag| ("if-none-match", tag));
        tag.is_some() && tag == condition(self.resource, &self.visit.client)
    }

    /// The satisfiable ranges that the client wants of a content. `None`: it wants the whole.
    fn wanted(&self, content: Content) -> Option<Vec<Range<usize>>> {
        let client = &self.visit.client;
        if let Some(("if-range", value)) = condition(self.resource, client) {
            let validators = [content.tag(self.resource, 0), content.date(self.resource)];
            if !validators.contains(&Some(value)) {
                return None;
            }
        }
        Some(satisfiable(&range(self.resource, client)?, content.bytes(self.resource).len()))
    }

    fn status(&self, content: Content) -> Verdict {
        let wanted = self.wanted(content);
        match self.visit.status {
            304 => {
                require(self.has_tag_of(content), "304 for a content that the client does not have")
            }
            416 => require(
                wanted.is_some_and(|ranges| ranges.is_empty()),
                "416 for a satisfiable range",
            ),
            206 => require(
                wanted.is_some_and(|ranges| !ranges.is_empty()),
                "206 without a range that applies",
            ),
            _ => {
                let is_tag_unsure = self.resource.validator == Validator::TagPerServer
                    && matches!(self.visit.client.condition, Condition::IfRange(_));
                let may_be_whole = self.resource.ranges == Ranges::Ignored || is_tag_unsure;
                require(
                    may_be_whole || wanted.is_none_or(|ranges| ranges.is_empty()),
                    "200 where the origin gives 206",
                )
            }
        }
    }

    fn body(&self, content: Content) -> Verdict {
        let Visit { status, body, state, client, .. } = self.visit;
        if let State::Failed(_) = state {
            require(
                self.may_be_cut(content),
                "a download that the origin could have completed is cut",
            )?;
        }
        if matches!(status, 304 | 416) {
            return Ok(());
        }
        let bytes = content.bytes(self.resource);
        let wanted = self.wanted(content).unwrap_or_default();
        let boundary =
            self.visit.field("content-type").and_then(|value| value.split_once("boundary="));
        let expected = match (status, boundary) {
            (200, _) => bytes,
            (_, Some(_)) if *state != State::Complete => return Ok(()),
            (_, Some((_, boundary))) => return parts(body, boundary, bytes, &wanted),
            (_, None) => {
                let sent = self
                    .visit
                    .field("content-range")
                    .and_then(|value| content_range(value, bytes.len()));
                let sent = sent.ok_or("a wrong Content-Range")?;
                let (Some(first), Some(last)) = (wanted.first(), wanted.last()) else {
                    return Err("no range");
                };
                let may_be_short = self.resource.ranges == Ranges::Capped && sent.end < last.end;
                require(
                    sent.start == first.start && (sent.end == last.end || may_be_short),
                    "another range than asked",
                )?;
                &bytes[sent]
            }
        };
        let stated = self.visit.field("content-length");
        require(
            stated.is_none_or(|len| len == expected.len().to_string()),
            "a wrong Content-Length",
        )?;
        require(expected.starts_with(body), "wrong bytes")?;
        let is_whole = *state == State::Complete && client.wants != Wants::Head;
        require(!is_whole || body.len() == expected.len(), "a short body that ends as if complete")
    }

    fn failures(&self) -> usize {
        self.history
            .exchanges
            .iter()
            .filter(|other| other.is_broken() || !other.is_answer())
            .filter(|other| other.fault != Fault::Throttle)
            .count()
    }

    /// Whether the origin could not have completed the response.
    fn may_be_cut(&self, content: Content) -> bool {
        let exchanges = &self.history.exchanges;
        let is_broken = exchanges.iter().any(Exchange::is_broken) || self.history.has_lost_member;
        let can_resume =
            self.resource.validator.is_safe() && self.resource.ranges != Ranges::Ignored;
        // The rest of a content is gone if the origin has another one for this client.
        let is_gone =
            content != Content::of(self.resource, self.history.version, &self.visit.client);
        let is_in_parts = exchanges.iter().any(|other| other.range.is_some());
        // Before the head is sent, the proxy can still find out that the origin has a newer version.
        let is_recent = self.visit.version < self.history.version
            || self.history.purges.iter().any(|purge| purge.ended > self.visit.began)
            || exchanges.iter().any(|other| !self.is_own(other) && other.ended > self.visit.began);
        // Other clients can take all turns of the server that has the right tag.
        let is_unlucky = self.resource.validator == Validator::TagPerServer
            && self.history.visits.len() > 1
            && self.caused_exchanges().count() >= UNLUCKY_REQUESTS;
        // No range names the rest of such a body.
        let is_generated = self.visit.client.wants == Wants::TwoRanges || self.visit.status == 416;
        let is_lost = is_broken
            || self.history.lacked_space
            || self.history.has_lost_slices
            || is_in_parts && is_recent;
        self.tally.excuses(&[
            (Excuse::NotResumable, is_broken && (!can_resume || is_generated)),
            (Excuse::Replaced, is_gone && is_lost),
            (Excuse::Unlucky, is_unlucky),
            (Excuse::Crowded, self.history.is_crowded()),
            (Excuse::ManyFailures, self.failures() > MAX_FAILURES),
        ])
    }
}

/// The range that a `Content-Range` names, if it lies in a body of `len` bytes.
fn content_range(value: &str, len: usize) -> Option<Range<usize>> {
    let range = value.trim().strip_prefix("bytes ")?.strip_suffix(&format!("/{len}"))?;
    let (first, last) = range.split_once('-')?;
    let range = first.parse().ok()?..last.parse::<usize>().ok()? + 1;
    (!range.is_empty() && range.end <= len).then_some(range)
}

/// Checks a `multipart/byteranges` body.
pub(crate) fn parts(
    mut body: &[u8],
    boundary: &str,
    bytes: &[u8],
    wanted: &[Range<usize>],
) -> Verdict {
    let mut sent = Vec::new();
    while let Some(end) = body.windows(4).position(|window| window == b"\r\n\r\n") {
        let head = String::from_utf8_lossy(&body[..end]).to_ascii_lowercase();
        let value = head.lines().find_map(|line| line.strip_prefix("content-range:"));
        let range =
            value.and_then(|value| content_range(value, bytes.len())).ok_or("a wrong part")?;
        body = body[end + 4..].strip_prefix(&bytes[range.clone()]).ok_or("wrong bytes")?;
        sent.push(range);
    }
    require(body.trim_ascii() == format!("--{boundary}--").as_bytes(), "a wrong last boundary")?;
    let is_sent = |range: &Range<usize>| {
        sent.iter().any(|part| part.start <= range.start && range.end <= part.end)
    };
    require(wanted.iter().all(is_sent), "a range is missing")
}

/// Where nothing stands against sharing, the origin is asked once for each variant.
fn asked_once(scenario: &Scenario, history: &History) -> Verdict {
    let is_shareable = |exchange: &Exchange| {
        let is_authorized = exchange.user.has_authorization();
        let is_fresh = match exchange.caching {
            Caching::Public => true,
            Caching::MaxAge => !is_authorized,
            Caching::Unstated if scenario.has_ttl => !is_authorized,
            Caching::Unstated => {
                scenario.resource.validator.has_date() && exchange.user == User::Anonymous
            }
            _ => false,
        };
        is_fresh && exchange.is_answer() && !exchange.is_broken()
    };
    let is_plain =
        |visit: &Visit| visit.client.condition == Condition::None && visit.state == State::Complete;
    let has_room = scenario.store == Store::Roomy
        || scenario.store == Store::Small
            && (scenario.resource.len + history.version) as u64 <= SMALL_OBJECT_BYTES;
    // Long bodies evict each other, and each list of codings may need a request to learn its variant.
    let applies = has_room
        && !scenario.is_cluster
        && !history.lacked_space
        && scenario.resource.len < MAX_BODY_BYTES
        && scenario.resource.vary != Vary::Encoding
        && history.elapsed < Duration::from_millis(500)
        && history.exchanges.iter().all(is_shareable)
        && history.visits.iter().all(is_plain);
    if !applies {
        return Ok(());
    }
    let Resource { len, validator, ranges, framing, is_personal, .. } = scenario.resource;
    // The proxy stores a body without a certain end only up to 1 MiB.
    let is_whole = (framing != Framing::UntilClose || len < 1 << 20)
        && history.visits.iter().all(|visit| visit.client.wants == Wants::Whole);
    let has_slices = (validator, ranges, framing)
        == (Validator::Strong, Ranges::Honoured, Framing::Length)
        && !is_personal
        && history.version == 0;
    // A purge can cost the response that is under way, and one that begins while the purge runs.
    let limit = 1 + 2 * history.purges.len();
    // The place of a suffix is not known before its response, `HEAD` has no body, and a signed range cannot be widened.
    let is_apart = |exchange: &Exchange| {
        let wants = exchange.client.map(|number| history.visits[number].client.wants);
        matches!(wants, Some(Wants::Suffix(_) | Wants::Head)) || exchange.user == User::Signed
    };
    history.exchanges.iter().try_for_each(|checked| {
        let all = history
            .exchanges
            .iter()
            .filter(|other| other.content.variant == checked.content.variant);
        let bytes: usize =
            all.clone().filter(|other| !is_apart(other)).map(|other| other.body_bytes).sum();
        require(
            !is_whole || all.count() <= limit,
            "the origin is asked again for a response that it let the proxy share",
        )?;
        require(
            !has_slices || !history.purges.is_empty() || bytes <= 2 * len,
            "ranges cost the origin the file more than twice",
        )
    })
}
