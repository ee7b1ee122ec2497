//! Responses of origins in the cache.
mod admission;
mod adopt;
pub(crate) mod attributes;
pub(crate) mod complete;
pub(crate) mod find;
pub(crate) mod held;
pub(crate) mod in_cache;
pub(crate) mod inspect;
pub(crate) mod kept;
pub(crate) mod key_secret;
mod marker;
pub(crate) mod missed;
pub(crate) mod purge;
pub(crate) mod replace;
pub(crate) mod replica;
pub(crate) mod replica_transfer;
pub(crate) mod responses;
mod secrets;
pub(crate) mod soft_purges;
mod soft_rules;
pub(crate) mod stored_response;
pub(crate) mod tags;
#[cfg(test)]
mod tests;
pub(crate) mod timed;
pub(crate) mod variants;
pub(crate) mod verified;
mod warmed;
