//! Serves the hub's largest files by Xet's download protocol, from the plain file that the mirror stores.
//!
//! Each Xet request is translated into ordinary mirror requests, using the credentials with which the client obtained its Xet token. So
//! access checks, purges, outages and clustering work as for any download.
//!
//! ```text
//!   service --> ticket (seals the login and the file)
//!      +------> holder --> ServerHandle: the head, a range for each term, the whole file for check
//!      +------> term ----> check (compares each term with a verified read of the whole file) --> checksum_list (shared by the members)
//!                           +----> saved (when the list is written, so that it outlasts a restart)
//!                           +----> loss (whether a download may go on with a further list of terms)
//! ```
mod check;
mod checksum_list;
mod holder;
mod loss;
mod saved;
pub(super) mod service;
mod term;
mod ticket;
