//! What several clients share while a response is under way, and who may get it. Nothing here asks an origin.
pub(crate) mod background;
pub(crate) mod collapse;
pub(crate) mod sharing;
pub(crate) mod transfer;
