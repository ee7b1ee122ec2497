//! What all families share about kept and own versions: own names, the way in and out for bundles, and health's dry run.
mod own_audits;
mod own_names;
mod own_responses;
mod own_uploads;
pub mod transfer;
mod trial;

pub(crate) use self::own_audits::{UNREADABLE_AUDIT_MESSAGE, decode_audit};
pub(crate) use self::own_names::OwnNames;
pub(crate) use self::own_responses::{
    MUTABLE_CACHE_CONTROL, NOT_FOUND_MESSAGE, OwnResponder, RecordRole, UNPUBLISHED_MESSAGE,
    hide_unpublished,
};
pub use self::own_uploads::UploadedNames;
pub(crate) use self::trial::OutageTrials;
pub use self::trial::TrialOutcome;
