//! Prefetches files, models, images and packages into a node's cache.
//!
//! It sends the same requests as the real clients, over a [`Transport`]: HTTP for the command, or in-process calls when a node warms
//! itself. [`WarmRun`] runs the steps.
mod bucket;
mod keeper;
mod room;
mod summary;
mod warming;

pub use self::keeper::{KeepDuration, KeepListFuture, Keeper};
pub use self::summary::WarmSummary;
pub use self::warming::WarmRun;
pub use crate::client::error::{WarmError, display_path};
pub use crate::client::listing::WarmOptions;
pub use crate::client::observer::WarmObserver;
pub use crate::client::platform::Platform;
pub use crate::client::selection::{FilePattern, FileSelection};
pub use crate::client::target::{WarmTarget, encode_request_target};
pub use crate::client::transport::{
    BUCKET_QUERY_PREFIX, INDEX_QUERY_PREFIX, MIRROR_PATH_HEADER, MIRROR_QUERY_PREFIX, NodeReply,
    TRANSIENT_HEADER, Transport,
};
