//! Peer discovery: nodes form a cluster from a list of DNS names and a shared secret, instead of join tickets.
//!
//! `names` parses and resolves the list, and `greeter` exchanges an `announcement` with the node behind each name. `decide` uses the
//! announcements to choose whether a new node creates a cluster, joins one or waits, and `start` carries out the choice. In a running
//! member, `follow` finds members that have moved, and removes the dead member that previously had this node's name.
mod announcement;
mod decide;
mod follow;
mod greeter;
pub(crate) mod names;
pub(crate) mod start;
