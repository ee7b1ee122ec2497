//! Cluster membership: `admit` issues tickets and takes in nodes that join, `change` adds, promotes and removes members and
//! transfers leadership, `removed` finds out that this node was removed while it was away.
pub(crate) mod admit;
pub(crate) mod change;
pub(crate) mod removed;
