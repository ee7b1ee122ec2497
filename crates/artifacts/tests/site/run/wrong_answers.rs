//! The steps in which the service answers with something else than the kept content.
use straightway_cache::Purge;

use super::Run;
use crate::node::routes::NAME_LIFETIME;
use crate::oracle::judge::{Invariant, Violation};
use crate::oracle::observe::{client_view, pinned_view};
use crate::oracle::wrong_answers::{judge_disguised_outage, judge_republished};
use crate::scenario::{Pick, Reaction};
use crate::world::catalog::{Repository, Version};
use crate::world::service::{OutageAnswer, Rebuild};
use crate::world::time::Task;

impl Run {
    /// The models know one build of each file, so the service returns to that at the end.
    pub(super) fn republish(
        &mut self,
        version: Version,
        rebuild: Rebuild,
        reaction: Reaction,
    ) -> Result<(), Violation> {
        if !self.is_safe(version) {
            return Ok(());
        }
        let path = &version.files().last().expect("a file").path;
        self.site.service.state().republished = Some((path, rebuild));
        self.site.timeline.pass(2 * NAME_LIFETIME);
        self.install_everywhere(version)?;
        self.react(reaction)?;
        self.install_everywhere(version)?;
        self.site.timeline.pass(2 * NAME_LIFETIME);
        self.site.service.state().republished = None;
        Ok(())
    }

    /// Clients with a login stay away, because a maintenance page revokes it.
    pub(super) fn disguise_outage(
        &mut self,
        pick: Pick,
        answer: OutageAnswer,
        reaction: Reaction,
    ) -> Result<(), Violation> {
        let mut wanted = self.wanted();
        wanted
            .versions
            .retain(|version| version.repository != Repository::Gated && self.is_safe(*version));
        let index = self.site.pick_present(pick);
        let view = |run: &Self| {
            run.answer_of(run.site.machines[index].spawn(|node| client_view(node, wanted.clone())))
        };
        let was_down = std::mem::replace(&mut self.site.service.state().is_down, true);
        self.site.timeline.pass(2 * NAME_LIFETIME);
        let in_outage = view(self)?;
        self.site.service.state().outage_answer = answer;
        self.site.timeline.pass(2 * NAME_LIFETIME);
        self.react(reaction)?;
        judge_disguised_outage(&in_outage, &view(self)?)?;
        self.site.timeline.pass(2 * NAME_LIFETIME);
        let mut service = self.site.service.state();
        service.outage_answer = OutageAnswer::Unavailable;
        service.is_down = was_down;
        Ok(())
    }

    fn install_everywhere(&self, version: Version) -> Result<(), Violation> {
        self.site.present().into_iter().try_for_each(|index| {
            let installing = self.site.machines[index].spawn(|node| pinned_view(node, version));
            judge_republished(&self.answer_of(installing)?, version)
        })
    }

    fn react(&mut self, reaction: Reaction) -> Result<(), Violation> {
        match reaction {
            Reaction::Run(pick, command) => self.run_command(pick, command),
            Reaction::PurgeSoftly(pick) => {
                let purging = self.site.machines[self.site.pick_present(pick)]
                    .spawn(|node| async move { node.purge_softly(Purge::All).await });
                self.answer_of(purging)?.map_err(|error| Invariant::Sound.broken(error))
            }
        }
    }

    fn answer_of<T>(&self, request: Task<T>) -> Result<T, Violation> {
        self.site.finish(request).ok_or_else(|| Invariant::Sound.broken("a request does not end"))
    }
}
