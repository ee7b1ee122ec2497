//! Serves ranges to clients that assemble a file without checking its digest. Ensures that no such download completes with a corrupt byte.
//!
//! On the data listener, only the range with which a client resumes is checked. `decision.rs` recognizes it, and `resumed.rs` sends it. The
//! rest of this comment is about S3 clients, which read many ranges in any order.
//!
//! Verified slices are sent like any other hit. An unverified block is sent only after its checksum is in the file's tracker, a record that
//! the members share and save. This also applies to requests without a range, because the client may resume with one. Every download needs
//! the file's last byte, so that byte is withheld until one member has verified the whole file against its digest and the recorded
//! checksums. It therefore does not matter where bytes come from, or whether they are stored. If the last byte was sent before the first
//! unverified block, every range waits for the verification.
//!
//! A member may miss calls. Each checksum must therefore reach a quorum, and a member must consult a quorum before it sends the file's last
//! byte.
//!
//! ```text
//!   answer --> verified --> cache/get.rs, for verified slices only
//!      +-----> range --> cache/get.rs, for whole blocks
//!                +-----> file --> all members: checksums; cache/get.rs, for the whole file
//!                +-----> lead --> the origin, for the first bytes of a range that waits
//!                +-----> trickle
//! ```
//!
//! A client retries only the range that failed, and keeps the others. After corruption is detected, all ranges of the file are therefore
//! refused for a while, with a status that ends the download.
mod answer;
mod blocks;
mod decision;
mod file;
mod lead;
mod range;
mod resumed;
mod trickle;
mod verified;
