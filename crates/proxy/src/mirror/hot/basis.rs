//! [`AnswerBasis`]: what a mirror's answer was made from. It travels with the response, as an extension of its head.
use std::sync::Weak;
use std::time::Duration;

use crate::cache::hot::FreshSource;
use crate::cache::response::ProxyResponse;
use crate::changes::ChangeWatch;
use crate::mirror::pulls::Pull;
use crate::mirror::served::ServedIndex;

/// An answer that has one would be the same for as long as all of this holds.
#[derive(Debug, Clone)]
pub(in crate::mirror) struct AnswerBasis {
    /// The response whose fields the client gets.
    pub(super) head: FreshSource,
    /// The response whose bytes it gets, if that is another one.
    pub(super) body: Option<FreshSource>,
    pub(super) watches: Vec<ChangeWatch>,
    /// Set if the answer is an index, which has to stay noted as served.
    pub(super) index: Option<Weak<ServedIndex>>,
    /// After this time the answer has to be made again for its side effects.
    pub(super) lifetime: Option<Duration>,
    pub(super) pull: Option<Pull>,
}

/// The name that has led to the body of a response.
#[derive(Debug, Clone)]
struct NameSource(FreshSource);

impl AnswerBasis {
    /// Gives one to the final response of a visit, if its steps were fresh hits and nothing else has decided.
    pub(in crate::mirror) fn settle(response: &mut ProxyResponse, pull: Option<Pull>) {
        let extensions = response.head.extensions_mut();
        let Some(source) = extensions.remove::<FreshSource>() else { return };
        let (head, body) = match extensions.remove::<NameSource>() {
            Some(NameSource(name)) => (name, Some(source)),
            None => (source, None),
        };
        extensions.insert(Self {
            head,
            body,
            watches: Vec::new(),
            index: None,
            lifetime: None,
            pull,
        });
    }

    /// Notes that a name has led to a body.
    pub(in crate::mirror) fn join(named: &mut ProxyResponse, body: &mut ProxyResponse) {
        match named.head.extensions_mut().remove::<FreshSource>() {
            Some(name) => drop(body.head.extensions_mut().insert(NameSource(name))),
            None => Self::forget(body),
        }
    }

    /// For a response that depends on something which no basis can hold.
    pub(in crate::mirror) fn forget(response: &mut ProxyResponse) {
        let extensions = response.head.extensions_mut();
        extensions.remove::<FreshSource>();
        extensions.remove::<Self>();
    }

    pub(in crate::mirror) fn of(response: &mut ProxyResponse) -> Option<&mut Self> {
        response.head.extensions_mut().get_mut()
    }

    pub(in crate::mirror) fn watch(&mut self, watches: impl IntoIterator<Item = ChangeWatch>) {
        self.watches.extend(watches);
    }

    /// The answer is this index, and has to be made again after `lifetime`.
    pub(in crate::mirror) fn serve(
        &mut self,
        index: Weak<ServedIndex>,
        lifetime: Option<Duration>,
    ) {
        (self.index, self.lifetime) = (Some(index), lifetime);
    }
}
