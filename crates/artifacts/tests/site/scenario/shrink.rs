//! Reduces a failing scenario to the steps that matter.
use std::time::{Duration, Instant};

use super::{Activation, Interruption, Scenario, Step, Variety};

/// The simplest scenario that `fails`, as far as it is found within the limit.
pub(crate) fn shrink(
    mut scenario: Scenario,
    limit: Duration,
    mut fails: impl FnMut(&Scenario) -> bool,
) -> Scenario {
    let began = Instant::now();
    while let Some(simpler) =
        simpler(&scenario).into_iter().take_while(|_| began.elapsed() < limit).find(&mut fails)
    {
        scenario = simpler;
    }
    scenario
}

/// The scenarios that are simpler in one point.
fn simpler(scenario: &Scenario) -> Vec<Scenario> {
    let mut all = Vec::new();
    let mut add = |change: &dyn Fn(&mut Scenario)| {
        let mut candidate = scenario.clone();
        change(&mut candidate);
        all.extend((candidate != *scenario).then_some(candidate));
    };
    for index in (0..scenario.steps.len()).rev() {
        add(&|candidate| _ = candidate.steps.remove(index));
    }
    add(&|candidate| candidate.setup.network = None);
    add(&|candidate| candidate.setup.variety = Variety::Uniform);
    for disks in [1, 2] {
        add(&|candidate| candidate.setup.disks = candidate.setup.disks.min(disks));
    }
    for members in [1, 3] {
        add(&|candidate| candidate.setup.members = candidate.setup.members.min(members));
    }
    for (index, step) in scenario.steps.iter().enumerate() {
        for simpler in simpler_steps(*step) {
            add(&|candidate| candidate.steps[index] = simpler);
        }
    }
    all
}

fn simpler_steps(step: Step) -> Vec<Step> {
    match step {
        Step::Interrupt(pick, command, _, Interruption::Run(other_pick, other)) => {
            vec![Step::Run(pick, command), Step::Run(other_pick, other)]
        }
        Step::Interrupt(pick, command, ..) => vec![Step::Run(pick, command)],
        Step::WrongClock(pick, error, Some(command)) => {
            vec![Step::Run(pick, command), Step::WrongClock(pick, error, None)]
        }
        Step::Unmount(pick, Some(command)) => {
            vec![Step::Run(pick, command), Step::Unmount(pick, None)]
        }
        Step::Edit(setting, Activation::Restart) => vec![Step::Edit(setting, Activation::Reload)],
        Step::Join(Some(_)) => vec![Step::Join(None)],
        _ => Vec::new(),
    }
}

#[test]
fn only_the_steps_that_matter_are_left() {
    let mut scenario = super::generate::generate(1);
    scenario.steps.retain(|step| ![Step::Flood, Step::NewUrl].contains(step));
    scenario.steps.insert(1, Step::Flood);
    scenario.steps.push(Step::NewUrl);
    let fails = |candidate: &Scenario| {
        [Step::Flood, Step::NewUrl].iter().all(|step| candidate.steps.contains(step))
    };
    let shrunk = shrink(scenario, Duration::MAX, fails);
    assert_eq!((shrunk.setup.members, shrunk.steps), (1, vec![Step::Flood, Step::NewUrl]));
}
