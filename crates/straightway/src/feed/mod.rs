//! The live feed: sends events about objects to any number of subscribers.
//!
//! There are no queues for each subscriber. An event is encoded and framed once (`ring`), and a subscriber is a cursor into this
//! ring (`conn`). History, resuming, lag and bounded memory all follow from that. One thread (`hub`) sends each subscriber its
//! new events in one write, and never waits for a subscriber. `state` is what publishers and this thread share.
//!
//! Requests have a second instance of all this (`request_feed`), and are published only while a client watches (`watchers`).
//!
//! *Knows:* the codec, sockets that were handed over. *Does not know:* the cache, but for its observer; HTTP.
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
pub(crate) use handle::StreamSeat;
pub use handle::{Feed, FeedError};
pub use limits::FeedLimits;
pub(crate) use observer::FeedObserver;
pub(crate) use request::{RequestEvent, RequestFilter};
pub(crate) use seats::FeedPermit;
pub use subscriber::{Reserved, Subscriber};
pub(crate) use watchers::RequestWatcher;
