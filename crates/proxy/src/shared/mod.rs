//! State that clients share while a response is in flight, and the rules for sharing it. This module never contacts an origin.
pub(crate) mod background;
pub(crate) mod collapse;
pub(crate) mod corrupt_deliveries;
pub(crate) mod sharing;
pub(crate) mod transfer;
