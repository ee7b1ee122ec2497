//! One client's lookup of one resource in the cache, in the same way for all families.
mod any_host;
mod beside_kept;
mod late_answer;
mod named_body;
mod other_formats;
mod public_body;
mod resource;

pub(crate) use self::any_host::unrewritten_request;
pub(crate) use self::late_answer::LateAnswer;
pub(crate) use self::other_formats::{OtherFormat, request_for_other_format};
pub(crate) use self::resource::{
    OTHER_CONDITIONAL_HEADERS, RANGE_AND_ETAG_HEADERS, ResourceLookup, SILENT_ORIGIN_TIMEOUT,
    SUBSTITUTE_DELAY, indicates_outage, is_found, is_valid_for_all_clients, locate, login_of,
};
