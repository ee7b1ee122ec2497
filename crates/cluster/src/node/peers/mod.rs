//! How this member reaches the others.
//!
//! `directory` sends RPCs to the other members and sorts them by distance. `mesh` measures their reachability and round-trip times.
//! `methods` lists the RPC methods. `beacons` finds members whose addresses have changed.
pub(crate) mod beacons;
pub(crate) mod directory;
pub(crate) mod mesh;
pub(crate) mod methods;
