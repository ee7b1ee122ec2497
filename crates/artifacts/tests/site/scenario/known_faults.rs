//! The steps that a site does not survive yet. A run leaves them out, unless `SITE_FAULTS` names them.
use super::{Command, Scenario, Step, Variety};
use crate::world::catalog::Repository;

pub(crate) struct KnownFault {
    /// Its name in `SITE_FAULTS`.
    pub(crate) name: &'static str,
    /// The rule that it breaks.
    pub(crate) rule: &'static str,
    /// Whether a scenario has such a step.
    pub(crate) is_in: fn(&Scenario) -> bool,
}

pub(crate) const KNOWN_FAULTS: &[KnownFault] = &[KnownFault {
    name: "equal-names",
    rule: "imports follow the placement",
    is_in: imports_stripes_among_namesakes,
}];

fn imports_stripes_among_namesakes(scenario: &Scenario) -> bool {
    let has_cluster = scenario.setup.members > 1
        || scenario.steps.iter().any(|step| matches!(step, Step::Join(_)));
    let is_striped_import = |command| matches!(command, Command::Import(version, _) | Command::Update(version, _) if version.repository == Repository::Large);
    scenario.setup.variety == Variety::EqualNames
        && has_cluster
        && scenario.steps.iter().flat_map(|step| step.commands()).any(is_striped_import)
}
