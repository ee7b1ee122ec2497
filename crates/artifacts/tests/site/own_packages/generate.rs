//! Makes a scenario from a seed. It has one name, so that its steps meet.
use straightway_testing::Random;

use super::model::{Action, Slip};
use super::run::{Step, Trouble};
use crate::cluster::link::Fate;
use crate::scenario::transfer::Medium;
use crate::scenario::{Activation, CatchUp, Pick, Setup, Variety};
use crate::world::releases::{Build, Delivery, Kind, Release};

struct Generator {
    random: Random,
    kind: Kind,
    has_open_routes: bool,
}

pub(super) fn generate(seed: u64) -> (Setup, Vec<Step>) {
    let mut random = Random::new(seed);
    let setup = Setup {
        // At most one of four is away, so a replica of each file is left.
        members: random.one_of(&[1, 1, 2, 3, 3, 4]),
        disks: 1,
        is_offline: false,
        network: random.one_in(4).then_some(seed),
        variety: Variety::Uniform,
    };
    let kind = random.one_of(&[Kind::Npm, Kind::Npm, Kind::Wheel, Kind::Wheel, Kind::Image]);
    (setup, Generator { random, kind, has_open_routes: seed % 2 == 1 }.steps())
}

impl Generator {
    fn steps(&mut self) -> Vec<Step> {
        let mut steps = vec![Step::Use(self.random.one_of(&[Medium::Pipe, Medium::File]))];
        if self.has_open_routes {
            steps.push(Step::AddOpenRoutes);
        }
        for _ in 0..self.random.below(4) {
            steps.push(Step::Pull(self.pick(), self.release(), self.random.one_in(2)));
        }
        if self.random.one_in(5) {
            steps.push(Step::Kill(self.pick()));
        }
        steps.push(Step::Reserve(self.random.one_of(&[Activation::Reload, Activation::Restart])));
        for _ in 0..3 + self.random.below(4) {
            steps.push(self.step());
        }
        if self.has_open_routes && self.random.one_in(2) {
            let activation = self.random.one_of(&[Activation::Reload, Activation::Restart]);
            steps.extend([Step::Unreserve(activation), Step::Kill(self.pick())]);
        }
        steps.extend([self.catch_up(), Step::TryBackup(self.pick())]);
        steps
    }

    fn step(&mut self) -> Step {
        let pick = self.pick();
        // Beside `tag`, a removal may leave the tag to the new release once the old one is gone, which no order of the two explains.
        if self.kind == Kind::Npm && self.random.one_in(12) {
            return Step::Run(pick, Action::Untag);
        }
        match self.random.below(20) {
            0..7 => Step::Run(pick, self.action()),
            7..15 => {
                let limit = self.random.one_of(&[10, 30, 60]);
                let events = 1 + u32::try_from(self.random.below(limit)).expect("a small number");
                Step::Interrupt(pick, self.action(), events, self.trouble())
            }
            15..17 => Step::Kill(pick),
            17 => self.catch_up(),
            18 => Step::Fill,
            _ => Step::Flood,
        }
    }

    fn action(&mut self) -> Action {
        let release = self.release();
        if self.has_open_routes && self.random.one_in(4) {
            return Action::PullOpenly(release);
        }
        if self.kind == Kind::Npm && self.random.one_in(3) {
            return Action::Tag(release);
        }
        if self.kind != Kind::Image && self.random.one_in(4) {
            return Action::Deliver(self.delivery());
        }
        match self.random.below(18) {
            // The tag of an image may move, so it has nothing to refuse.
            0..3 if self.kind != Kind::Image => Action::Publish(release, Build::Second),
            0..8 => Action::Publish(release, Build::First),
            8..10 => Action::Remove(release),
            10 => Action::Prune(self.random.one_of(&[None, Some(self.kind), Some(self.kind)])),
            11 => Action::ExportKept,
            _ => Action::Slip(release, self.random.one_of(&Slip::ALL)),
        }
    }

    fn delivery(&mut self) -> Delivery {
        let (base, build) =
            self.random.one_of(&[(Build::First, Build::Second), (Build::Second, Build::First)]);
        let base = self.random.one_of(&[None, Some(base), Some(base)]);
        Delivery { release: self.release(), build, base }
    }

    fn trouble(&mut self) -> Trouble {
        match self.random.below(9) {
            0 => Trouble::Leave,
            1..3 => Trouble::Kill(self.pick()),
            3 => Trouble::Lose(self.random.one_of(&[Fate::Lost, Fate::AnswerLost])),
            4 => Trouble::Lag,
            _ => Trouble::Run(self.pick(), self.action()),
        }
    }

    fn catch_up(&mut self) -> Step {
        Step::Return(self.random.one_of(&[CatchUp::ByLog, CatchUp::BySnapshot]))
    }

    fn release(&mut self) -> Release {
        Release { kind: self.kind, number: self.random.one_of(&[0, 0, 1]) }
    }

    fn pick(&mut self) -> Pick {
        self.random.one_of(&[0, 1, 2, 3])
    }
}
