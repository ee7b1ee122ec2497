//! `/api/catalogue`: what the dashboard's catalogue needs in addition to `/api/artifacts`.
pub(super) mod description;
mod markdown;
pub(super) mod names;
mod selection;
pub(super) mod setup;
pub(super) mod version;
pub(super) mod versions;
