//! Has a node store files, models, images and packages before clients ask for them.
//!
//! It sends the requests of the real clients over a [`Transport`]: the command over HTTP, and the node to itself in process.
//! [`Warming`] has the steps in their order.
mod bucket;
mod docker;
mod error;
mod huggingface;
mod keeper;
mod listing;
mod locked;
mod npm;
mod platform;
mod pypi;
mod requests;
mod retry;
mod room;
mod selection;
mod summary;
mod target;
mod transport;
mod warming;

pub use self::error::{WarmError, shown};
pub use self::keeper::{KeepAnswer, KeepTime, Keeper};
pub use self::listing::WarmOptions;
pub use self::platform::Platform;
pub use self::selection::{FilePattern, FileSelection};
pub use self::summary::WarmSummary;
pub use self::target::{WarmTarget, encoded};
pub use self::transport::{LIST_FROM, MIRROR_PATH, NodeReply, TRANSIENT, Transport, WHERE_IS};
pub use self::warming::{WarmObserver, Warming};
