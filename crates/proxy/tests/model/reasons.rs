//! A response that is not a hit has a reason, and the reason agrees with what the client and the origin said.
use straightway_proxy::Reason;

use crate::history::{Exchange, History, Visit};
use crate::scenario::{
    Caching, Condition, Framing, MAX_BODY_BYTES, Scenario, Store, User, Vary, Wants,
};

type Verdict = Result<(), &'static str>;

pub(crate) fn of_route(scenario: &Scenario, history: &History, number: usize) -> Verdict {
    let visit = &history.visits[number];
    let resource = &scenario.resource;
    let Some(reason) = stated(visit)? else { return Ok(()) };
    let client = &visit.client;
    let exchanges = || history.exchanges.iter();
    let origin_sent = |all: &[Caching]| exchanges().any(|exchange| all.contains(&exchange.caching));
    let has_refused = exchanges().any(|exchange| !exchange.is_answer());
    let is_possible = match reason {
        Reason::NoStore => origin_sent(&[Caching::NoStore]),
        Reason::Private => origin_sent(&[Caching::Private]),
        Reason::NoCache => origin_sent(&[Caching::NoCache]),
        Reason::NoLifetime => origin_sent(&[Caching::Unstated]) && !scenario.has_ttl || has_refused,
        Reason::StaleOnArrival => {
            origin_sent(&[Caching::MaxAgeZero, Caching::Expired, Caching::Revalidating])
        }
        Reason::Credentials => client.user != User::Anonymous,
        Reason::RequestNoStore => client.condition == Condition::NoStore,
        Reason::RequestNoCache => client.condition == Condition::NoCache,
        Reason::Conditional => matches!(client.condition, Condition::IfNoneMatch(_)),
        Reason::Head => client.wants == Wants::Head,
        Reason::Range => !matches!(client.wants, Wants::Whole | Wants::Head),
        Reason::MissingSlice => {
            let is_sliced_whole = scenario.store == Store::Sliced || resource.len == MAX_BODY_BYTES;
            is_sliced_whole || exchanges().any(|exchange| exchange.range.is_some())
        }
        Reason::NewVariant => resource.vary != Vary::None || history.visits.len() > 1,
        Reason::TooLarge => {
            scenario.store != Store::Roomy || resource.framing == Framing::UntilClose
        }
        Reason::NoRoom => scenario.store == Store::Sliced,
        Reason::Status | Reason::OriginError => has_refused || exchanges().any(Exchange::is_broken),
        Reason::OtherMember => scenario.is_cluster,
        Reason::NotYetStored
        | Reason::Expired
        | Reason::Superseded
        | Reason::CannotStore
        | Reason::Unusable => true,
        _ => false,
    };
    if !is_possible {
        return Err("a reason that the client and the origin did not give");
    }
    // Nothing is ever stored, so there is no other reason for a whole response.
    let is_forbidden = exchanges().all(|exchange| exchange.caching == Caching::NoStore);
    let is_whole = visit.status == 200 && client.wants != Wants::Head;
    if is_forbidden && is_whole && reason != Reason::NoStore {
        return Err("another reason than the origin's no-store");
    }
    Ok(())
}

/// A mirror overrules the directives of the origin and of clients, and keeps users apart by keys.
pub(crate) fn of_mirror(visit: &Visit) -> Verdict {
    match stated(visit)? {
        Some(
            Reason::NoStore
            | Reason::Private
            | Reason::NoCache
            | Reason::NoLifetime
            | Reason::Credentials
            | Reason::RequestNoStore
            | Reason::CacheOff,
        ) => Err("a reason that does not hold behind a mirror"),
        _ => Ok(()),
    }
}

/// The reason of a response, which must agree with its result and its `Cache-Status`.
fn stated(visit: &Visit) -> Result<Option<Reason>, &'static str> {
    if visit.status == 0 {
        return Ok(None);
    }
    if visit.reason.is_none() != (visit.served == "hit") {
        return Err("exactly the hits have no reason");
    }
    // An owner's entry comes first.
    let node_status = visit.headers.get_all("cache-status").iter().next_back();
    let detail = node_status
        .and_then(|status| status.to_str().ok())
        .and_then(|status| status.split_once("detail="));
    let expected = visit.reason.filter(|reason| reason.is_detail()).map(Reason::name);
    if detail.map(|(_, detail)| detail) != expected {
        return Err("Cache-Status names another reason");
    }
    Ok(visit.reason)
}
