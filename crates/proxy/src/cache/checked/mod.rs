//! Ranges for clients that put a file together and check no digest. No such download completes with a wrong byte.
//!
//! Verified slices are sent as any hit is. No other byte leaves before its checksum is in the file's ledger, which the members share and
//! save. That holds for a request without a range too, because its client may resume it with one. Every
//! download needs the file's last byte, and that waits until one member has read the whole file with its digest and with the same
//! checksums. So it does not matter where bytes come from, or whether they are stored. If the last byte has gone out before the first
//! unverified one, each range waits.
//!
//! A member may miss calls. So a checksum has to reach a quorum, and the last byte needs the answers of one.
//!
//! ```text
//!   answer --> cache/get.rs, for verified slices only
//!      +-----> range --> cache/get.rs, for whole blocks
//!                +-----> file --> all members: checksums; cache/get.rs, for the whole file
//!                +-----> trickle
//! ```
//!
//! A client repeats only the range that has failed, and keeps the others. So after wrong bytes, all ranges of the file are refused for a
//! while, with a status that ends the download.
mod answer;
mod blocks;
mod file;
mod range;
mod trickle;
