//! The steps that edit the routes.
use super::{NOTICE_TIME, Run};
use crate::oracle::judge::{Violation, judge_restricted};
use crate::scenario::Activation;
use crate::scenario::setting::Setting;

impl Run {
    pub(super) fn edit(
        &mut self,
        setting: Setting,
        activation: Activation,
    ) -> Result<(), Violation> {
        let ends_login = setting.is_login() && self.site.edits.contains(&setting);
        if setting.is_address() {
            self.has_had_new_url = true;
            // The manual asks for a few seconds between a new origin and a new path.
            self.site.timeline.pass(NOTICE_TIME);
        }
        self.toggle(setting, activation)?;
        if setting.restricts() || ends_login && !self.site.setup.is_offline {
            self.check(false, judge_restricted)?;
            self.history.push("  the edit is undone".to_owned());
            self.toggle(setting, activation)?;
        }
        Ok(())
    }

    fn toggle(&mut self, setting: Setting, activation: Activation) -> Result<(), Violation> {
        if !self.site.edits.remove(&setting) {
            self.site.edits.insert(setting);
        }
        // Otherwise the node would fetch again what the edit hides.
        let was_down = std::mem::replace(&mut self.site.service.state().is_down, true);
        self.site.activate(activation)?;
        self.site.timeline.pass(NOTICE_TIME);
        self.site.service.state().is_down = was_down;
        Ok(())
    }
}
