//! Cache directives (RFC 9111 §5.2) in `Cache-Control`, or in a field that replaces it.
mod request;
mod response;
mod syntax;

pub use request::RequestDirectives;
pub use response::{DirectiveScope, ResponseDirectives};
pub(crate) use syntax::MAX_DELTA_SECONDS;
