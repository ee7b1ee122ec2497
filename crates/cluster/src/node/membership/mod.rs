//! Cluster membership: `admit` issues tickets and takes in nodes that join, `change` adds, promotes and removes members and
//! transfers leadership, `removed` finds out that this node was removed while it was away, and `silent` removes learners that do not
//! answer.
pub(crate) mod admit;
pub(crate) mod change;
pub(crate) mod removed;
pub(crate) mod silent;
