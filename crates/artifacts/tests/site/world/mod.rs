//! What surrounds a site: the published versions, the service that has them, and time.
pub(crate) mod builds;
pub(crate) mod catalog;
mod hub_formats;
pub(crate) mod key_collection;
pub(crate) mod packages;
pub(crate) mod releases;
pub(crate) mod service;
pub(crate) mod time;
pub(crate) mod wall_clock;
