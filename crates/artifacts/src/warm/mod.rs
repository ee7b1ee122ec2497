//! Prefetches files, models, images and packages into a node's cache.
//!
//! It sends the same requests as the real clients, over a [`Transport`]: HTTP for the command, or in-process calls when a node warms
//! itself. [`WarmRun`] runs the steps.
mod bucket;
mod carry_over;
mod docker;
mod error;
mod huggingface;
mod indexes;
mod keeper;
mod kept_files;
mod kept_platforms;
mod listing;
mod locked;
mod observer;
mod packages;
mod platform;
mod requests;
mod retry;
mod room;
mod selection;
mod summary;
mod target;
mod transport;
mod warming;

pub use self::error::{WarmError, display_path};
pub use self::keeper::{KeepDuration, KeepListFuture, Keeper};
pub use self::listing::WarmOptions;
pub use self::observer::WarmObserver;
pub use self::platform::Platform;
pub use self::selection::{FilePattern, FileSelection};
pub use self::summary::WarmSummary;
pub use self::target::{WarmTarget, encode_request_target};
pub use self::transport::{
    BUCKET_QUERY_PREFIX, INDEX_QUERY_PREFIX, MIRROR_PATH_HEADER, MIRROR_QUERY_PREFIX, NodeReply,
    TRANSIENT_HEADER, Transport,
};
pub use self::warming::WarmRun;
