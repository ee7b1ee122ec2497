//! One request to a mirrored service, with its login, its redirects and its quota.
mod attempts;
mod call;
mod centre_probe;
mod client;
mod fetch_error;
mod imported_files;
mod lfs;
mod lfs_links;
mod member_links;
mod read_only_posts;
mod redirects;
pub(super) mod renamed;
mod request_body;
mod revocations;

pub(crate) use self::attempts::{Attempts, MAX_RESULTS};
pub(crate) use self::call::{OpenedLink, RequestDestination, ServiceCall, SkippedRedirect};
pub(crate) use self::client::ServiceClient;
pub(crate) use self::fetch_error::IndexReadError;
pub use self::lfs::ReadOnlyClient;
pub(crate) use self::member_links::answer_with_link;
pub(crate) use self::read_only_posts::is_query;
pub(crate) use self::request_body::{Cause, read_all, to_request_body};
pub(crate) use self::revocations::RevocationDetector;
