//! A miss of the cache. The mirror acts as a well-behaved origin of its own entries: its responses have no redirects or login challenges,
//! and state a lifetime. So request collapsing, slices, stale responses and clustering work as for any route.
mod document;
mod fetch;
mod filler;
mod hub_fetch;
mod kept_guard;
mod prefetch_job;
mod prefetcher;
mod revoker;

pub(crate) use self::fetch::OriginResult;
pub(crate) use self::filler::EntryFiller;
pub(crate) use self::prefetcher::Prefetcher;
