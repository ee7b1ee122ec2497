//! The steps of a scenario, and how a seed chooses them.
use straightway_testing::Random;

use super::hindrances::{Change, Client, Hindrance};
use super::refresh::Refresher;
use crate::offline_site;
use crate::scenario::{CatchUp, Pick, Setup};
use crate::world::packages::{LockKind, Package};
use crate::world::service::{GUEST_LOGIN, HeldPart};

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// `warm --keep forever` of the lock with the versions up to this one.
    Keep(Pick, Package),
    /// `warm --keep 0` of that lock.
    Release(Pick, Package),
    Import(Pick, Package),
    /// Two members import at once.
    ImportBoth(Pick, Package, Package),
    Remove(Pick, Package),
    /// `prune --keep-last 1`, which spares what a lock holds.
    Prune(Pick),
    /// `export --file` of the lock of one version, with the right hash and with that of another.
    Export(Pick, Package),
    /// A client downloads the version.
    Pull(Pick, Package),
    Withdraw(Package),
    /// The service withdraws the version or offers it again. `purge --soft` of the package then spares clients the wait for that change.
    Refresh(Pick, Package),
    /// The same, an import or an upload, while the service holds back the old index and the old 404 from clients of each member.
    Overtake(Pick, Package, Refresher, HeldPart),
    /// The registry changes a crate's index, and something keeps the member whose clients ask for it from noting that at once.
    Hinder(Client, Change, Hindrance),
    /// GitHub has other bytes for a kept asset, until its next release.
    Replace(Package),
    /// The operator denies the version, and lifts that again.
    Deny(Package),
    /// The operator sets `min_age` for crates, and lifts that again.
    MinAge,
    /// The member stays down if the others are a majority.
    Kill(Pick),
    Return(CatchUp),
    Restart,
    Flood,
}

pub(super) fn generate(
    random: &mut Random,
    kind: LockKind,
    is_offline: bool,
) -> (Setup, Vec<Step>) {
    let setup = Setup { is_offline, ..offline_site(random.one_of(&[1, 1, 2, 3, 3, 4])) };
    let step = |number| {
        let pick = random.one_of(&[0, 1, 2, 3]);
        let [version, other] = [(); 2].map(|()| Package(kind, random.one_of(&[0, 1, 2])));
        match random.below(if number < 2 { 4 } else { 24 }) {
            0..3 if !is_offline => Step::Keep(pick, version),
            0..3 => Step::ImportBoth(pick, version, other),
            3 => Step::Import(pick, version),
            4 | 5 if !is_offline => Step::Withdraw(version),
            6 if !is_offline => Step::Release(pick, version),
            7 if !is_offline => Step::Pull(pick, version),
            4..=8 => Step::Remove(pick, version),
            9 => Step::Prune(pick),
            10 | 11 => Step::Kill(pick),
            12 => Step::Return(random.one_of(&[CatchUp::ByLog, CatchUp::BySnapshot])),
            13 => Step::Restart,
            14 => Step::Flood,
            15 if kind == LockKind::GitHub && !is_offline => Step::Replace(version),
            15 if kind == LockKind::Cargo => Step::MinAge,
            16 | 17 => Step::Export(pick, version),
            18 | 19 => Step::Deny(version),
            22 | 23 if !is_offline => {
                let refresher = random.one_of(&Refresher::ALL);
                Step::Overtake(pick, version, refresher, random.one_of(&HeldPart::ALL))
            }
            _ => Step::Refresh(pick, version),
        }
    };
    (setup, (0..8).map(step).chain([Step::Return(CatchUp::ByLog)]).collect())
}

/// A scenario of cargo, which is the only one of these kinds whose withdrawals the ledger notes.
pub(super) fn generate_with_hindrances(random: &mut Random) -> (Setup, Vec<Step>) {
    let (setup, other_steps) = generate(random, LockKind::Cargo, false);
    let mut steps = Vec::new();
    for pair in other_steps.chunks(2) {
        let client =
            Client(random.one_of(&[0, 1, 2, 3]), random.one_of(&[None, Some(GUEST_LOGIN)]));
        let version = Change::Version(Package(LockKind::Cargo, random.one_of(&[0, 1, 2])));
        let change = random.one_of(&[version, Change::DropCrate]);
        steps.extend(pair);
        steps.push(Step::Hinder(client, change, random.one_of(&Hindrance::ALL)));
    }
    (setup, steps)
}
