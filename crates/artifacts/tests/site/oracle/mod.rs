//! The invariants of kept content, judged from outside.
//!
//! A command whose end is unknown may have had all of its effect or none, and two that overlap take effect in either order. So the oracle
//! holds every [model](model::Model) that the steps allow, and drops those that contradict what it [sees](observe::Observation). An
//! invariant is broken when none is left.
pub(crate) mod export;
pub(crate) mod history;
pub(crate) mod judge;
pub(crate) mod model;
pub(crate) mod observe;
pub(crate) mod printed_tags;
pub(crate) mod wrong_answers;
