//! Cluster membership: `admit` issues tickets and takes in nodes that join, `change` adds, promotes and removes members and
//! transfers leadership, `removed` finds out that this node was removed while it was away, and `silent` removes learners that do not
//! answer. `missed` asks for members that have joined while this node was away.
pub(crate) mod admit;
pub(crate) mod change;
pub(crate) mod missed;
pub(crate) mod removed;
pub(crate) mod silent;
