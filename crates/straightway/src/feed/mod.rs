//! The live feed: sends events about objects to any number of subscribers.
//!
//! Subscribers have no event queues of their own. Each event is encoded once and stored in a ring buffer (`ring`), and each subscriber has
//! a cursor into that buffer (`conn`). This bounds memory, provides the history for resuming, and shows how far a subscriber lags. One
//! thread (`hub`) sends each subscriber its new events in one write, and never waits for a subscriber. `state` holds the data shared by
//! publishers and that thread.
//!
//! HTTP request events use a second, separate feed (`request_feed`). They are published only while a client is watching them (`watchers`).
//!
//! *Knows:* the codec, and sockets that are already upgraded to WebSocket. *Does not know:* HTTP, or any part of the cache except its
//! `Observer` interface.
mod conn;
mod counts;
mod filter;
mod handle;
mod hub;
mod limits;
mod observer;
mod request;
mod request_feed;
mod ring;
mod seats;
mod session;
mod state;
mod subscriber;
mod view;
mod watchers;

pub use counts::FeedStats;
pub(crate) use filter::from_query;
pub use filter::{BadFilter, Filter};
pub(crate) use handle::StreamPermit;
pub use handle::{Feed, FeedError};
pub use limits::FeedLimits;
pub(crate) use observer::FeedObserver;
pub(crate) use request::{RequestEvent, RequestFilter};
pub(crate) use seats::TokenValidity;
pub use subscriber::{Reserved, Subscriber};
pub(crate) use watchers::RequestWatcher;
