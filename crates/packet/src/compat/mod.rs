//! Alternative forms of overlay messages, for programs that use these names: a vector for each field, and answers that hold
//! their bytes in any of several forms. The rest of the crate uses neither. It writes a message into one buffer and sends it
//! with a [`BatchSender`](crate::batch::BatchSender).
mod nested;
mod reply;

pub use reply::{Destination, ReplyType};
