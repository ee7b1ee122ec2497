//! Interleaved rounds, so that a change in the machine's speed meets all contestants.
use std::io;

use crate::engines::Contestant;
use crate::meter::Sample;
use crate::report::{CaseMedians, Report, Role};
use crate::rig::Rig;
use crate::sys;

/// A contestant, or the way to start one.
pub trait Entrant {
    fn name_and_role(&self) -> (&'static str, Role);
}

impl Entrant for Contestant {
    fn name_and_role(&self) -> (&'static str, Role) {
        (self.name, self.role)
    }
}

impl Entrant for (&'static str, Role) {
    fn name_and_role(&self) -> Self {
        *self
    }
}

/// The results of one contestant, one for each round.
pub struct RoundResults<T> {
    pub name: &'static str,
    pub role: Role,
    pub results: Vec<T>,
}

impl<T> RoundResults<T> {
    pub fn figures(&self, sample: impl Fn(&T) -> Sample) -> CaseMedians {
        CaseMedians::new(self.name, self.role, &self.results.iter().map(sample).collect::<Vec<_>>())
    }
}

/// Calls `measure` for each contestant in each round. Each round begins with another contestant. A rival that fails is left out with a note.
/// If the node fails, there are no results.
pub fn interleave<E: Entrant, T>(
    rig: &Rig,
    report: &mut Report,
    title: &str,
    contestants: &[E],
    measure: impl Fn(&E, usize) -> io::Result<T>,
) -> io::Result<Vec<RoundResults<T>>> {
    interleave_times(rig, report, title, contestants, rig.options.rounds, measure)
}

/// As [`interleave`], for a case with its own number of rounds.
pub fn interleave_times<E: Entrant, T>(
    rig: &Rig,
    report: &mut Report,
    title: &str,
    contestants: &[E],
    rounds: usize,
    measure: impl Fn(&E, usize) -> io::Result<T>,
) -> io::Result<Vec<RoundResults<T>>> {
    let count = contestants.len();
    let mut all: Vec<_> = contestants
        .iter()
        .map(E::name_and_role)
        .map(|(name, role)| {
            let is_wanted = role != Role::Rival || rig.options.wants_rival(name);
            is_wanted.then(|| RoundResults { name, role, results: Vec::new() })
        })
        .collect();
    for round in 0..rounds {
        for index in (0..count).map(|turn| (turn + round * (count / rounds).max(1)) % count) {
            let Some(RoundResults { name, role, results }) = &mut all[index] else { continue };
            let result = measure(&contestants[index], round);
            sys::check_interrupt()?;
            match result {
                Ok(result) => results.push(result),
                Err(error) if *role == Role::Node => {
                    report.fail(format!("{title}: the node failed ({error})."));
                    return Ok(Vec::new());
                }
                Err(error) => {
                    report.note(format!("{title}: {name} is left out ({error})."));
                    all[index] = None;
                }
            }
        }
    }
    Ok(all.into_iter().flatten().collect())
}

/// Measures one row of the table.
pub fn case(
    rig: &Rig,
    report: &mut Report,
    title: &str,
    contestants: &[Contestant],
    measure: impl Fn(&Contestant, usize) -> io::Result<Sample>,
) -> io::Result<()> {
    let all = interleave(rig, report, title, contestants, measure)?;
    report.add(title, all.iter().map(|rounds| rounds.figures(|sample| *sample)).collect());
    Ok(())
}

/// Fails if more than one in a hundred of the requests of `work` reach the origin.
pub fn from_cache<T>(
    rig: &Rig,
    requests: u64,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let before = rig.origin_requests();
    let result = work()?;
    match rig.origin_requests() - before {
        asked if asked > requests / 100 => {
            Err(io::Error::other(format!("{asked} requests for stored objects reached the origin")))
        }
        _ => Ok(result),
    }
}
