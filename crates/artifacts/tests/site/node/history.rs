//! `history`, as the admin listener runs it.
use straightway_artifacts::history::{ChangeList, HistoryRequest};

use super::start::Node;
use crate::world::catalog::Version;

impl Node {
    pub(crate) async fn history(&self, name: String) -> ChangeList {
        let request =
            HistoryRequest { name, is_exact: false, limit: usize::MAX, shows_clients: true };
        self.artifacts.history.history(request).await.expect("a history")
    }

    pub(crate) fn held_versions(&self) -> Vec<Version> {
        let keeps = self.artifacts.keeps.status.list().keeps;
        keeps.iter().filter_map(|keep| Version::named(&keep.name)).collect()
    }
}
