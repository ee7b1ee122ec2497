//! `/api/catalogue`: per-name summaries and version details, which the dashboard's catalogue view needs in addition to `/api/artifacts`.
pub(super) mod names;
pub(super) mod version;
