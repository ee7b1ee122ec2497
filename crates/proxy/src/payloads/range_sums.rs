//! [`RangeSumsCall`]: shares the checksums of blocks that were sent before their file was verified.
use serde::{Deserialize, Serialize};

use crate::shared::transfer::range_tracker::{BlockChecksums, RangeTrackerSummary};
use crate::shared::transfer::range_trackers::RangeTrackerId;

/// A file, the state of its verification at the sender, and the checksums of some of its blocks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RangeSumsCall(
    pub(crate) RangeTrackerId,
    pub(crate) RangeTrackerSummary,
    pub(crate) BlockChecksums,
);
