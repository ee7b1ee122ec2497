//! Decides whether a new response is stored whole, stored in slices, requested again or only passed on.
use straightway_caching::{NotStored, Storable};

use super::refused::StoreObstacle;
use super::{OriginFetch, OwnerRole};
use crate::cache::heat::MAX_SMALL_BODY_BYTES;
use crate::origin::response::OriginResponse;
use crate::reason::Reason;

/// How to handle a new origin response. `Head` holds the status and headers to store, and is generic because the decision never reads it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StoreDecision<Head> {
    /// Store the headers, and start downloading the body in slices.
    Sliced(Head),
    /// Store the head and the body as one object.
    Whole(Head),
    /// Ask the origin again, for the whole body.
    RetryWithoutRange,
    /// Pass the response on without storing it.
    Pass(StoreObstacle),
    /// Forward the response without storing it, and disable request collapsing for its key.
    PassAndStopCollapsing(StoreObstacle),
}

/// The facts about a response and its request on which a [`StoreDecision`] depends.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the independent inputs of one decision")]
pub(super) struct StoreDecisionInputs {
    /// The length of the whole body in bytes, if the response states it.
    pub(super) len: Option<u64>,
    /// Why the body is too large to cache. `None` if it fits.
    pub(super) oversize_reason: Option<Reason>,
    is_success: bool,
    /// Whether the response states which range of the body it carries.
    has_range: bool,
    /// Whether a cacheable response with status 200 may carry only the requested range, judging by its length.
    may_be_range: bool,
    /// Whether the response is cacheable partial content rather than a whole body.
    is_storable_part: bool,
    /// Whether only the member that owns the response should store it.
    is_left_to_owner: bool,
    /// Whether this node can store the response in slices.
    can_slice: bool,
    /// Whether the node asked the origin for a slice.
    asked_for_slice: bool,
    /// Whether the node changed or removed the client's `Range` in the origin request.
    changed_range: bool,
    /// Whether clients may share the transfer of a whole body that is too large to cache.
    may_share_oversized: bool,
    /// Whether a mirror made the request.
    is_mirror_step: bool,
}

impl StoreDecisionInputs {
    /// Chooses the next step. `storable` is the head to store, or the caching rule that forbids storing it.
    pub(super) fn decide<Head>(&self, storable: Result<Head, NotStored>) -> StoreDecision<Head> {
        let fits = self.oversize_reason.is_none();
        let is_whole = !self.is_storable_part;
        match storable {
            // A range that is stored as the whole body would give later clients wrong bytes.
            Ok(_) if self.may_be_range && self.asked_for_slice => StoreDecision::RetryWithoutRange,
            Ok(_) if self.may_be_range => StoreDecision::Pass(StoreObstacle::Range),
            Ok(head) if self.can_slice => StoreDecision::Sliced(head),
            Ok(_) if self.is_left_to_owner && fits => StoreDecision::Pass(StoreObstacle::Owner),
            // The client asked for a range, which cannot be served from a body of unknown length.
            Ok(_) if is_whole && self.len.is_none() && self.is_success && self.changed_range => {
                StoreDecision::Pass(StoreObstacle::Range)
            }
            Ok(head)
                if is_whole && (fits || self.may_share_oversized && !self.is_left_to_owner) =>
            {
                StoreDecision::Whole(head)
            }
            Ok(_) if self.is_storable_part && fits => StoreDecision::Pass(StoreObstacle::Range),
            // A slice cannot be stored without a safe validator, so fetch the whole body and serve ranges from that.
            Err(NotStored::Part) if self.has_range && fits && self.asked_for_slice => {
                StoreDecision::RetryWithoutRange
            }
            Err(rule @ (NotStored::Part | NotStored::RequestNoStore | NotStored::Method))
                if fits =>
            {
                StoreDecision::Pass(StoreObstacle::Rule(rule))
            }
            refused => {
                let rule = refused.err().filter(|rule| *rule != NotStored::Part);
                let size_obstacle =
                    StoreObstacle::Length(self.oversize_reason.unwrap_or(Reason::TooLarge));
                let obstacle = rule.map_or(size_obstacle, StoreObstacle::Rule);
                // Leave request collapsing on for a mirror, because its next response may be cacheable unless the body is too large.
                if fits && self.is_mirror_step {
                    StoreDecision::Pass(obstacle)
                } else {
                    StoreDecision::PassAndStopCollapsing(obstacle)
                }
            }
        }
    }
}

impl OriginFetch {
    /// Collects the inputs for deciding how to store `response`. Call it only once per response, because it runs the cache's admission
    /// check. `storable` is `None` if the caching rules forbid storing the response.
    pub(super) fn store_decision_inputs(
        &self,
        storable: Option<&Storable>,
        response: &OriginResponse,
        may_be_range: bool,
    ) -> StoreDecisionInputs {
        let request = &self.request;
        let status = response.head.status;
        let (content_range, len) = response.range_and_total_len();
        // Only the key's owner stores a response that is private to one user. A local copy would survive when the origin denies that user
        // access, because only the owner sees the denial.
        let is_left_to_owner = self.owner_role == OwnerRole::Relays
            && status.is_success()
            && len.is_none_or(|len| len > MAX_SMALL_BODY_BYTES)
            || response.owner.is_some() && request.is_private();
        // A slice of a striped body needs no local size check, because the response's owner has admitted the body for all members.
        let is_admitted = request.stripe_role.is_slice() && content_range.is_some();
        // A possible range is never stored, so it skips the size check, which logs warnings and clears the URL's hints.
        let oversize_reason = if is_admitted || may_be_range {
            None
        } else {
            self.oversize_reason(len, storable.is_some(), is_left_to_owner)
        };
        // Ignore the local size limit if the owner can store the body, because later requests must still be relayed to the owner.
        let oversize_reason =
            oversize_reason.filter(|_| !is_left_to_owner || response.is_too_large_for_sender());
        let can_slice = !is_left_to_owner
            && !may_be_range
            && storable.is_some_and(|(Storable::Whole(head) | Storable::Part(head, _))| {
                self.should_slice(head, response, oversize_reason.is_some())
            });
        StoreDecisionInputs {
            len,
            oversize_reason,
            is_success: status.is_success(),
            has_range: content_range.is_some(),
            may_be_range,
            is_storable_part: matches!(storable, Some(Storable::Part(..))),
            is_left_to_owner,
            can_slice,
            asked_for_slice: self.plan.requests_slice(),
            changed_range: self.plan.changes_range(request),
            may_share_oversized: self.may_share_oversized()
                && self.is_for_client
                && self.stale.is_none(),
            is_mirror_step: request.is_mirror_step(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::NotStored::{Method, Part, Private, RequestNoStore};
    use super::StoreDecision::{Pass, PassAndStopCollapsing, RetryWithoutRange, Sliced, Whole};
    use super::StoreObstacle::{Length, Owner, Range, Rule};
    use super::{Reason, StoreDecisionInputs};

    #[test]
    fn the_facts_decide_how_a_response_is_stored() {
        let small = StoreDecisionInputs {
            len: Some(1),
            is_success: true,
            ..StoreDecisionInputs::default()
        };
        let large = StoreDecisionInputs { oversize_reason: Some(Reason::NoRoom), ..small };
        let shared = StoreDecisionInputs { may_share_oversized: true, ..large };
        let uncuttable = StoreDecisionInputs { len: None, changed_range: true, ..small };
        let slice = StoreDecisionInputs { has_range: true, asked_for_slice: true, ..small };
        let possible_range = StoreDecisionInputs { may_be_range: true, ..small };
        let possible_slice = StoreDecisionInputs { asked_for_slice: true, ..possible_range };
        let no_room = || PassAndStopCollapsing(Length(Reason::NoRoom));
        let private = || PassAndStopCollapsing(Rule(Private));
        for (facts, storable, expected) in [
            (small, Ok(()), Whole(())),
            (StoreDecisionInputs { can_slice: true, ..small }, Ok(()), Sliced(())),
            (StoreDecisionInputs { can_slice: true, ..large }, Ok(()), Sliced(())),
            (StoreDecisionInputs { is_left_to_owner: true, ..small }, Ok(()), Pass(Owner)),
            (possible_range, Ok(()), Pass(Range)),
            (StoreDecisionInputs { is_left_to_owner: true, ..possible_range }, Ok(()), Pass(Range)),
            (possible_slice, Ok(()), RetryWithoutRange),
            (StoreDecisionInputs { may_be_range: false, ..possible_slice }, Ok(()), Whole(())),
            (uncuttable, Ok(()), Pass(Range)),
            (StoreDecisionInputs { len: Some(1), ..uncuttable }, Ok(()), Whole(())),
            (StoreDecisionInputs { is_success: false, ..uncuttable }, Ok(()), Whole(())),
            (StoreDecisionInputs { changed_range: false, ..uncuttable }, Ok(()), Whole(())),
            (large, Ok(()), no_room()),
            (shared, Ok(()), Whole(())),
            (StoreDecisionInputs { is_left_to_owner: true, ..shared }, Ok(()), no_room()),
            (StoreDecisionInputs { is_storable_part: true, ..shared }, Ok(()), no_room()),
            (StoreDecisionInputs { is_storable_part: true, ..small }, Ok(()), Pass(Range)),
            (slice, Err(Part), RetryWithoutRange),
            (StoreDecisionInputs { asked_for_slice: false, ..slice }, Err(Part), Pass(Rule(Part))),
            (StoreDecisionInputs { has_range: false, ..slice }, Err(Part), Pass(Rule(Part))),
            (
                StoreDecisionInputs { oversize_reason: large.oversize_reason, ..slice },
                Err(Part),
                no_room(),
            ),
            (small, Err(RequestNoStore), Pass(Rule(RequestNoStore))),
            (small, Err(Method), Pass(Rule(Method))),
            (large, Err(Method), PassAndStopCollapsing(Rule(Method))),
            (small, Err(Private), private()),
            (
                StoreDecisionInputs { is_mirror_step: true, ..small },
                Err(Private),
                Pass(Rule(Private)),
            ),
            (StoreDecisionInputs { is_mirror_step: true, ..large }, Err(Private), private()),
        ] {
            assert_eq!(facts.decide(storable), expected, "{facts:?} {storable:?}");
        }
    }
}
