//! Has a node store files, models, images and packages before clients ask for them.
//!
//! It sends the requests of the real clients over a [`Transport`](transport::Transport): the command over HTTP, and the node to itself in process.
//! [`Warming`] has the steps in their order.
mod bucket;
mod docker;
mod error;
mod huggingface;
mod in_process;
mod keeper;
mod listing;
mod npm;
mod platform;
mod pypi;
mod requests;
mod room;
mod selection;
mod summary;
mod target;
mod transport;
mod warming;

pub(crate) use self::error::WarmError;
pub(crate) use self::in_process::InProcess;
pub(crate) use self::keeper::KeepTime;
pub(crate) use self::listing::WarmOptions;
pub(crate) use self::platform::Platform;
pub(crate) use self::selection::{FilePattern, FileSelection};
pub(crate) use self::target::{WarmTarget, encoded};
pub(crate) use self::warming::{WarmObserver, Warming};
