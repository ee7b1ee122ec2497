//! What only a registry of images does: tags that move, and answers from the records of images.
mod moved_tag;
mod recorded;

pub(crate) use self::moved_tag::fetch_moved_tag;
pub(crate) use self::recorded::{RecordedImage, answer_unlisted};
