//! A client's request, from the rules to the response, and the order of the fallbacks.
//!
//! Each network thread remembers its recent responses ([`hot`]), so a repeated request skips all other steps. A document is rewritten and
//! compressed before it is stored, so a hit copies nothing unless the client needs text or public links ([`presenter`]).
mod bypass;
mod dispatch;
mod floating;
mod forward;
mod hot;
mod own_answers;
mod own_search;
mod presenter;
mod public_links;
mod relay;
mod service;
mod substitutes;

pub(crate) use self::forward::Forwarder;
pub use self::hot::MirrorHit;
pub(crate) use self::own_search::answer_search;
pub use self::public_links::use_public_links;
pub(crate) use self::service::MirrorService;
