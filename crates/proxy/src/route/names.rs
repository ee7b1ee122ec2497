//! Numeric IDs for route names, so that a request can record its route without touching shared memory.
use std::sync::Arc;

/// Maximum number of distinct route names that get a [`RouteId`] while the node runs.
const MAX_NAMES: usize = 4096;
/// The name reported for routes that have no [`RouteId`] of their own.
const OTHER: &str = "other";

/// A numeric ID for a route name, counting up from 0. Routes with the same name share an ID, even across reloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RouteId(pub u16);

impl RouteId {
    /// The ID shared by routes that have no origin, or whose name did not fit in the name table.
    pub const OTHER: Self = Self(u16::MAX);
}

/// All route names seen since startup, indexed by [`RouteId`].
#[derive(Debug, Clone, Default)]
pub(super) struct RouteNames(Vec<Arc<str>>);

impl RouteNames {
    /// Returns the ID for `name`, and assigns one if the name is new. Returns [`RouteId::OTHER`] if the table is full.
    pub(super) fn id(&mut self, name: &Arc<str>) -> RouteId {
        let index = self.0.iter().position(|existing| existing == name).unwrap_or(self.0.len());
        if index == MAX_NAMES {
            return RouteId::OTHER;
        }
        if index == self.0.len() {
            self.0.push(name.clone());
        }
        u16::try_from(index).map_or(RouteId::OTHER, RouteId)
    }

    pub(super) fn name(&self, id: RouteId) -> Arc<str> {
        self.0.get(usize::from(id.0)).cloned().unwrap_or_else(|| OTHER.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_number_and_the_table_is_bounded() {
        let mut names = RouteNames((0..MAX_NAMES - 1).map(|n| format!("/{n}/").into()).collect());
        let last = names.id(&"/last/".into());
        assert_eq!(&*names.name(last), "/last/");
        assert_eq!(names.id(&"/one-more/".into()), RouteId::OTHER);
        assert_eq!(&*names.name(RouteId::OTHER), "other");
        assert_eq!((names.id(&"/7/".into()), names.id(&"/last/".into())), (RouteId(7), last));
    }
}
