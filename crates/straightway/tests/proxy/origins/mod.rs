//! The scripted origin, the stand-ins for services that are built on it, and a node in front of it.
#![allow(dead_code, unused_imports, unreachable_pub, reason = "each test binary uses a part of it")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
pub mod documents;
mod front;
pub mod kinds;
pub mod public_hub;
pub mod publisher;
pub mod pulls;
pub mod pushes;
mod quota;
pub mod releases;
pub mod s3;
pub mod service;
pub mod site;

pub use front::{Front, is_hit, ttl};
pub use straightway_testing::EVENT_TIMEOUT as PATIENCE;
pub use straightway_testing::http::Incoming;
pub use straightway_testing::origin::{Asked, Hold, Origin, Reply};
