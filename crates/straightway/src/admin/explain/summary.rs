//! Summarizes in a few sentences how the cache would handle a request, and why.
use std::time::Duration;

use straightway_proxy::explain::{RequestPrediction, UnstoredResponse};
use straightway_proxy::{OriginError, ProxyCacheOutcome, Reason};

use crate::config::units::{human_bytes, human_duration};

pub(super) fn build(finding: &RequestPrediction) -> String {
    let mut sentences = Vec::new();
    let is_repeated = |last_response: &UnstoredResponse| {
        finding.error.is_some() && last_response.reason == Reason::OriginError
    };
    let last_response = finding
        .last
        .as_ref()
        .filter(|last_response| finding.reason.is_some() && !is_repeated(last_response));
    match (&finding.error, finding.reason) {
        (Some(error), _) if *error == OriginError::Offline.to_string() => {
            sentences.push(
                "The request fails: nothing usable is stored, and the node is offline.".to_owned(),
            );
        }
        (Some(error), _) => sentences.push(format!("The request fails: {error}.")),
        (None, None) => sentences.push("The response comes from the cache.".to_owned()),
        (None, Some(reason))
            if finding.served != ProxyCacheOutcome::Stale
                && last_response.is_some_and(|last_response| last_response.reason == reason) => {}
        (None, Some(reason)) => {
            let outcome = match finding.served {
                ProxyCacheOutcome::Stale => "The stored response is served stale",
                ProxyCacheOutcome::Revalidated => {
                    "The origin is asked whether the stored response has changed"
                }
                ProxyCacheOutcome::Joined => "The request joins a transfer that is under way",
                _ if matches!(reason, Reason::OwnAnswer | Reason::OtherMember) => {
                    "The origin is not asked"
                }
                _ => "The request goes to the origin",
            };
            let purge_cause =
                finding.follows_soft_purge().then_some("a soft purge has made the response stale");
            sentences.push(format!(
                "{outcome}, because {}.",
                purge_cause.unwrap_or(describe_reason(reason))
            ));
        }
    }
    if finding.is_evicted() {
        sentences.push("It was stored, and was evicted to make room for other objects.".to_owned());
    }
    sentences.extend(
        last_response.map(|last_response| describe_refusal(last_response, finding.max_object)),
    );
    if let Some(owner) = &finding.owner {
        let is_unknown = !owner.has_answered && finding.stored.is_none();
        let suffix = if is_unknown { ", but has not said what it has" } else { "" };
        sentences.push(format!("The member {} owns this URL{suffix}.", owner.name));
    }
    sentences.join(" ")
}

fn describe_refusal(response: &UnstoredResponse, max_object: u64) -> String {
    let cause = match (response.reason, response.status, response.len) {
        (Reason::TooLarge, _, Some(len)) if len > max_object => format!(
            "it has {} or more, and the limit for an object is {}",
            human_bytes(len),
            human_bytes(max_object)
        ),
        (Reason::Status | Reason::OriginError, Some(status), _) => {
            format!("the origin answered with the status {status}")
        }
        (Reason::Credentials, ..) if !response.credentials.is_empty() => {
            format!("{} ({})", describe_reason(response.reason), response.credentials.join(", "))
        }
        (reason, ..) if response.evidence.is_empty() => describe_reason(reason).to_owned(),
        (reason, ..) => format!("{} ({})", describe_reason(reason), response.evidence),
    };
    let age = human_duration(Duration::from_secs(response.ago_s));
    let reload_note = if response.is_outdated { " The routes were reloaded since." } else { "" };
    format!("The last response, {age} ago, was not stored, because {cause}.{reload_note}")
}

/// Describes `reason` as a clause that can follow the word "because".
fn describe_reason(reason: Reason) -> &'static str {
    match reason {
        Reason::NotYetStored => "nothing is stored for this URL",
        Reason::NewVariant => "the stored responses are for other request headers",
        Reason::MissingSlice => "some slices of the body are not stored",
        Reason::Expired => "the stored response is stale",
        Reason::NoLifetime => "the origin names no lifetime",
        Reason::NoCache => "the origin wants to be asked before each use",
        Reason::StaleOnArrival => "the lifetime is over when the response arrives",
        Reason::NoStore => "the origin forbids storing it",
        Reason::Private => "it is for one user",
        Reason::Credentials => {
            "the request had credentials, and the origin does not say that it is the same for all users"
        }
        Reason::TooLarge => "the body is too large",
        Reason::NoRoom => "the body does not fit beside the objects that were hit lately",
        Reason::Status => "its status does not allow storing it",
        Reason::VaryAll => "it varies by more than request headers",
        Reason::Stream => "it is a stream of events",
        Reason::Range => "it is a range that cannot be stored as a slice",
        Reason::Conditional => "the origin answers the client's condition without a body",
        Reason::Head => "the response to HEAD has no body",
        Reason::Method => "only GET and HEAD without a body are answered from the cache",
        Reason::RequestNoStore => "the request has Cache-Control: no-store",
        Reason::RequestNoCache => "the request's Cache-Control asks for a newer response",
        Reason::CacheOff => "the route has cache = false",
        Reason::PassedOn => "the mirror does not know this path as a file or an index",
        Reason::OwnAnswer => "the mirror answers this path itself",
        Reason::Unverified => "the index with its digest could not be read",
        Reason::OtherMember => "another member has the response, and this one relays it",
        Reason::Superseded => "a purge or another request came in between",
        Reason::CannotStore => "the cache could not take it",
        Reason::Unusable => "only the origin can judge the request's conditions",
        Reason::OriginError => "the origin is not available",
        Reason::Denied => "the rules of the mirror refuse it",
    }
}
