//! [`AnswerBasis`]: what a mirror's answer was made from. It travels with the response, as an extension of its head.
use std::sync::Weak;
use std::time::Duration;

use crate::cache::hot::FreshSource;
use crate::cache::response::ProxyResponse;
use crate::changes::ChangeWatch;
use crate::mirror::pulls::Pull;
use crate::mirror::served::ServedIndex;
use crate::store::responses::now;

/// How long a derived answer, which may depend on any stored response, is reused. `Age` counts in the same unit.
const DERIVED_LIFETIME: Duration = Duration::from_secs(1);

/// The inputs of a mirror's answer. The answer may be reused while none of them changes.
#[derive(Debug, Clone)]
pub(in crate::mirror) struct AnswerBasis {
    /// The response whose fields the client gets. `None`: the answer is *derived*, which means that any stored response may count.
    pub(super) head: Option<FreshSource>,
    /// The response whose bytes the client gets, if it differs from `head`.
    pub(super) body: Option<FreshSource>,
    pub(super) watches: Vec<ChangeWatch>,
    /// Set if the answer is an index, which has to stay noted as served.
    pub(super) index: Option<Weak<ServedIndex>>,
    /// After this time the answer has to be made again.
    pub(super) lifetime: Option<Duration>,
    pub(super) pull: Option<Pull>,
}

/// The name that has led to the body of a response.
#[derive(Debug, Clone)]
struct NameSource(FreshSource);

/// Marks a response for which no origin would be asked during this time.
#[derive(Debug, Clone)]
struct DerivedFor(Duration);

impl AnswerBasis {
    /// Attaches a basis to the final response of a visit, if its steps were fresh hits and nothing else has decided, or
    /// if it is derived.
    pub(in crate::mirror) fn settle(response: &mut ProxyResponse, pull: Option<Pull>) {
        let extensions = response.head.extensions_mut();
        let (head, body, lifetime) = match (extensions.remove::<FreshSource>(), extensions.remove())
        {
            (Some(source), Some(NameSource(name))) => (Some(name), Some(source), None),
            (Some(source), None) => (Some(source), None, None),
            (None, _) => {
                let Some(DerivedFor(lifetime)) = extensions.remove() else { return };
                (None, None, Some(lifetime))
            }
        };
        extensions.insert(Self { head, body, watches: Vec::new(), index: None, lifetime, pull });
    }

    /// Marks a response as derived, for a request that never goes to an origin.
    pub(in crate::mirror) fn derive(response: &mut ProxyResponse) {
        response.head.extensions_mut().insert(DerivedFor(DERIVED_LIFETIME));
    }

    /// Marks a response as derived from `replaced`, whose place it takes. No origin is asked while that is a fresh hit.
    pub(in crate::mirror) fn derive_from(replaced: &ProxyResponse, response: &mut ProxyResponse) {
        if let Some(source) = replaced.head.extensions().get::<FreshSource>() {
            let lifetime = DERIVED_LIFETIME.min(source.time_to_live(now()));
            response.head.extensions_mut().insert(DerivedFor(lifetime));
        }
    }

    /// Notes that a name has led to a body.
    pub(in crate::mirror) fn join(named: &mut ProxyResponse, body: &mut ProxyResponse) {
        match named.head.extensions_mut().remove::<FreshSource>() {
            Some(name) => drop(body.head.extensions_mut().insert(NameSource(name))),
            None => Self::forget(body),
        }
    }

    /// Keeps a response from being reused, because it depends on an input that a basis cannot track.
    pub(in crate::mirror) fn forget(response: &mut ProxyResponse) {
        let extensions = response.head.extensions_mut();
        extensions.remove::<FreshSource>();
        extensions.remove::<DerivedFor>();
        extensions.remove::<Self>();
    }

    pub(in crate::mirror) fn of(response: &mut ProxyResponse) -> Option<&mut Self> {
        response.head.extensions_mut().get_mut()
    }

    pub(in crate::mirror) fn watch(&mut self, watches: impl IntoIterator<Item = ChangeWatch>) {
        self.watches.extend(watches);
    }

    /// Records that the answer is this index, and has to be made again after `lifetime`.
    pub(in crate::mirror) fn serve(
        &mut self,
        index: Weak<ServedIndex>,
        lifetime: Option<Duration>,
    ) {
        self.index = Some(index);
        self.lifetime = self.lifetime.into_iter().chain(lifetime).min();
    }
}

#[cfg(test)]
mod tests {
    use http::Response;
    use straightway_caching::CacheStatus;

    use super::*;
    use crate::cache::response::{CacheResult, ProxyBody};
    use crate::reason::served::Served;

    #[test]
    fn a_derived_answer_gets_no_basis_once_it_is_forgotten() {
        for is_forgotten in [false, true] {
            let result =
                CacheResult { status: CacheStatus::hit(0), served: Served::Hit, reason: None };
            let mut response =
                ProxyResponse { head: Response::new(()), body: ProxyBody::Empty, result };
            AnswerBasis::derive(&mut response);
            if is_forgotten {
                AnswerBasis::forget(&mut response);
            }
            AnswerBasis::settle(&mut response, None);
            assert_eq!(AnswerBasis::of(&mut response).is_none(), is_forgotten);
        }
    }
}
