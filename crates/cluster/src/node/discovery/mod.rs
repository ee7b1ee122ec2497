//! Nodes that find each other by a list of DNS names and a shared secret, in the place of tickets.
//!
//! `names` parses and resolves the list, and `greeter` exchanges an `announcement` with the node behind each name. From those, `decide`
//! tells a new node whether to found, join or wait, and `start` does it. In a running member, `follow` finds members that have moved, and
//! replaces the one that had this node's name.
mod announcement;
mod decide;
mod follow;
mod greeter;
pub(crate) mod names;
pub(crate) mod start;
