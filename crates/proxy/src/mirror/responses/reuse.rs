//! [`ResponseDependencies`]: what a mirror's answer was made from. It travels with the response, as an extension of its head.
use std::sync::Weak;
use std::time::Duration;

use super::served_index::ServedIndex;
use crate::cache::hot::FreshResponseHandle;
use crate::cache::response::ProxyResponse;
use crate::changes::ChangeSnapshot;
use crate::mirror::pulls::Pull;
use crate::store::responses::now;

/// How long a response is reused if its dependencies cannot be tracked individually. One second is also the resolution of `Age`.
const DERIVED_LIFETIME: Duration = Duration::from_secs(1);

/// The inputs of a mirror's answer. The answer may be reused while none of them changes.
#[derive(Debug, Clone)]
pub(crate) struct ResponseDependencies {
    /// The stored response that supplies the headers. `None` for a *derived* answer, which the node has generated and which may depend on
    /// any stored response.
    pub(crate) head: Option<FreshResponseHandle>,
    /// The stored response that supplies the body, if it is a different cache entry than `head`.
    pub(crate) body: Option<FreshResponseHandle>,
    pub(crate) watches: Vec<ChangeSnapshot>,
    /// If the response is a package index, the record of when that index was last served. Each reuse of the response must update this
    /// record.
    pub(crate) served_index: Option<Weak<ServedIndex>>,
    /// The maximum time for which the response may be reused. If `None`, the only time limit is the freshness of the stored responses
    /// `head` and `body`.
    pub(crate) lifetime: Option<Duration>,
    pub(crate) pull: Option<Pull>,
}

/// Marks a response whose bytes differ from its stored body only in their links or coding.
#[derive(Clone)]
pub(crate) struct RewrittenFromStore;

/// Response extension with the name entry (a bodiless response that points to a shared body) through which the body was found.
#[derive(Debug, Clone)]
struct NameSource(FreshResponseHandle);

/// Response extension that says how long a generated response may be reused. Within that time, generating the response again would not
/// contact an origin either.
#[derive(Debug, Clone)]
struct ReuseLifetime(Duration);

impl ResponseDependencies {
    /// Makes the final response reusable for later requests by attaching its [`ResponseDependencies`]. Does so only if the response comes
    /// entirely from fresh cache hits, or is marked with [`ReuseLifetime`].
    pub(crate) fn attach(response: &mut ProxyResponse, pull: Option<Pull>) {
        let extensions = response.head.extensions_mut();
        let (head, body, lifetime) =
            match (extensions.remove::<FreshResponseHandle>(), extensions.remove()) {
                (Some(source), Some(NameSource(name))) => (Some(name), Some(source), None),
                (Some(source), None) => (Some(source), None, None),
                (None, _) => {
                    let Some(ReuseLifetime(lifetime)) = extensions.remove() else { return };
                    (None, None, Some(lifetime))
                }
            };
        extensions.insert(Self {
            head,
            body,
            watches: Vec::new(),
            served_index: None,
            lifetime,
            pull,
        });
    }

    /// Marks `response` as reusable for [`DERIVED_LIFETIME`]. Only for requests that never go to an origin.
    pub(crate) fn mark_derived(response: &mut ProxyResponse) {
        response.head.extensions_mut().insert(ReuseLifetime(DERIVED_LIFETIME));
    }

    /// Allows `response` to be reused briefly for later requests. `response` is a substitute for the cached response `replaced`. It cannot
    /// be reused once `replaced` is stale, because the origin must then be contacted.
    pub(crate) fn mark_derived_from(replaced: &ProxyResponse, response: &mut ProxyResponse) {
        if let Some(source) = replaced.head.extensions().get::<FreshResponseHandle>() {
            let lifetime = DERIVED_LIFETIME.min(source.time_to_live(now()));
            response.head.extensions_mut().insert(ReuseLifetime(lifetime));
        }
    }

    /// Makes reuse of the response `body_response` also depend on `name_response`, the headers-only cache entry that pointed to it. If
    /// `name_response` was not a fresh hit, `body_response` cannot be reused at all.
    pub(super) fn link_name_to_body(
        name_response: &mut ProxyResponse,
        body_response: &mut ProxyResponse,
    ) {
        match name_response.head.extensions_mut().remove::<FreshResponseHandle>() {
            Some(name) => drop(body_response.head.extensions_mut().insert(NameSource(name))),
            None => Self::prevent_reuse(body_response),
        }
    }

    /// Prevents reuse of `response`. Call this if the response depends on an input that [`ResponseDependencies`] cannot track.
    pub(crate) fn prevent_reuse(response: &mut ProxyResponse) {
        let extensions = response.head.extensions_mut();
        extensions.remove::<FreshResponseHandle>();
        extensions.remove::<ReuseLifetime>();
        extensions.remove::<Self>();
    }

    pub(crate) fn get_mut(response: &mut ProxyResponse) -> Option<&mut Self> {
        response.head.extensions_mut().get_mut()
    }

    pub(crate) fn depend_on(&mut self, watches: impl IntoIterator<Item = ChangeSnapshot>) {
        self.watches.extend(watches);
    }

    /// Ends the reuse at `end_ms`, in Unix milliseconds.
    pub(crate) fn end_at(&mut self, end_ms: u64) {
        let lifetime = Duration::from_millis(end_ms.saturating_sub(now().unix_ms()));
        self.lifetime = self.lifetime.into_iter().chain([lifetime]).min();
    }

    /// Records that the response is the package index `index`, and limits its reuse to `lifetime`, if given.
    pub(crate) fn set_served_index(
        &mut self,
        index: Weak<ServedIndex>,
        lifetime: Option<Duration>,
    ) {
        self.served_index = Some(index);
        self.lifetime = self.lifetime.into_iter().chain(lifetime).min();
    }
}

#[cfg(test)]
mod tests {
    use http::Response;
    use straightway_caching::CacheStatus;

    use super::*;
    use crate::cache::response::{CacheResult, ProxyBody};
    use crate::reason::served::ProxyCacheOutcome;

    #[test]
    fn a_derived_answer_gets_no_basis_once_it_is_forgotten() {
        for is_forgotten in [false, true] {
            let result = CacheResult {
                status: CacheStatus::hit(0),
                served: ProxyCacheOutcome::Hit,
                reason: None,
            };
            let mut response =
                ProxyResponse { head: Response::new(()), body: ProxyBody::Empty, result };
            ResponseDependencies::mark_derived(&mut response);
            if is_forgotten {
                ResponseDependencies::prevent_reuse(&mut response);
            }
            ResponseDependencies::attach(&mut response, None);
            assert_eq!(ResponseDependencies::get_mut(&mut response).is_none(), is_forgotten);
        }
    }
}
