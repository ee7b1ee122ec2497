//! Checks of the stored bytes and of the file, offline and in the background.
pub(crate) mod fsck;
pub(crate) mod presence;
pub(crate) mod read_back;
pub(crate) mod scrub;
