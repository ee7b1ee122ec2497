//! Parts that no record names yet.
use std::sync::Arc;

use crate::format::location::Location;
use crate::format::part::Divided;
use crate::segment::reserve::Held;
use crate::state::orphans::{Orphan, Orphans};

/// A part that is not in the index yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewPart {
    pub(crate) hash: u64,
    pub(crate) location: Location,
    pub(crate) units: u64,
}

/// Pins the parts of a body until its record is in the index. If the record is never committed, the parts are removed.
#[derive(Debug)]
pub(crate) struct Claim {
    orphans: Arc<Orphans>,
    pub(crate) divided: Divided,
    parts: u64,
    /// The last parts, which are journaled together with the record.
    last: Vec<NewPart>,
    /// Keeps the parts' segments from being reclaimed.
    _held: Vec<Held>,
    kept: bool,
}

impl Claim {
    /// A claim on `parts` parts. Those that are not among the `last` ones are committed already.
    pub(crate) fn new(
        orphans: Arc<Orphans>,
        divided: Divided,
        parts: u64,
        last: Vec<NewPart>,
        held: Vec<Held>,
    ) -> Self {
        orphans.claimed(true);
        Self { orphans, divided, parts, last, _held: held, kept: false }
    }

    /// The parts to commit before the record.
    pub(crate) fn last(&self) -> &[NewPart] {
        &self.last
    }

    /// Keeps the parts, because their record is in the index.
    pub(crate) fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if !self.kept {
            let (body, parts) = (self.divided.body, self.parts);
            self.orphans.push(Orphan::Body { body, parts });
        }
        self.orphans.claimed(false);
    }
}
