//! Checks whether the history of one key is linearizable: each operation takes effect at one moment between its call and its end.
//! Uses the search of Wing and Gong, with Lowe's cache of visited states.
//!
//! Keys are independent, so each is checked by itself. An operation without a known end may take effect at any moment after its
//! call, or never.
#![allow(unreachable_pub, reason = "a module of each test binary")]
use std::collections::HashSet;
use std::fmt::Write as _;

/// The value of a key, as a number that is unique to its PUT.
pub type Value = Option<u32>;

/// An operation on a key, with its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A value was put; `replaced`: whether there was another.
    Put { value: u32, replaced: Option<bool> },
    /// The key was looked up.
    Get(Value),
    /// The key was removed or purged; `existed`: whether there was a value.
    Remove { existed: Option<bool> },
}

/// An operation; times are of one clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    pub call: u64,
    /// `None`: it is unknown whether the operation took effect, or still will.
    pub end: Option<u64>,
    pub action: Action,
}

/// The result of the check.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// No order explains it; the text says how far the search came.
    Violated(String),
    /// The search was given up.
    Undecided,
}

/// Configurations looked at before giving up.
const BUDGET: usize = 2_000_000;

impl Action {
    /// The state after the operation, if its result is consistent with the state before.
    fn apply(self, state: Value) -> Option<Value> {
        let fits = |claimed: Option<bool>| claimed.is_none_or(|claimed| claimed == state.is_some());
        match self {
            Self::Put { value, replaced } => fits(replaced).then_some(Some(value)),
            Self::Get(seen) => (seen == state).then_some(state),
            Self::Remove { existed } => fits(existed).then_some(None),
        }
    }
}

/// Checks the history of one key, which has nothing at first.
pub fn check(history: &[Operation]) -> Verdict {
    let mut operations: Vec<_> = history
        .iter()
        .copied()
        // A look-up without an answer says nothing.
        .filter(|operation| operation.end.is_some() || !matches!(operation.action, Action::Get(_)))
        .collect();
    operations.sort_by_key(|operation| operation.call);
    let mut search = Search {
        done: vec![0; operations.len().div_ceil(64)],
        operations: &operations,
        seen: HashSet::new(),
        best: (0, String::new()),
        given_up: false,
    };
    match search.from(None, 0, 0) {
        true => Verdict::Linearizable,
        false if search.given_up => Verdict::Undecided,
        false => Verdict::Violated(search.best.1),
    }
}

struct Search<'a> {
    operations: &'a [Operation],
    /// One bit for each operation that has been linearized.
    done: Vec<u64>,
    seen: HashSet<(Vec<u64>, Value)>,
    /// The most operations that the search has linearized, and a description of that point.
    best: (usize, String),
    given_up: bool,
}

impl Search<'_> {
    fn is_done(&self, at: usize) -> bool {
        self.done[at / 64] >> (at % 64) & 1 == 1
    }

    fn flip(&mut self, at: usize) {
        self.done[at / 64] ^= 1 << (at % 64);
    }

    /// The operations that may come next, because they were called before any other remaining one ended.
    fn next(&self, first: usize) -> Vec<usize> {
        let mut earliest_end = u64::MAX;
        let mut next = Vec::new();
        for at in first..self.operations.len() {
            let operation = self.operations[at];
            if operation.call > earliest_end {
                break;
            }
            if !self.is_done(at) {
                next.push(at);
                earliest_end = earliest_end.min(operation.end.unwrap_or(u64::MAX));
            }
        }
        let call = |at: &usize| self.operations[*at].call <= earliest_end;
        next.retain(call);
        // Try operations with an unknown end last, because they are needed only if nothing else explains the results.
        next.sort_by_key(|at| self.operations[*at].end.is_none());
        next
    }

    fn from(&mut self, state: Value, first: usize, placed: usize) -> bool {
        let mut first = first;
        while first < self.operations.len() && self.is_done(first) {
            first += 1;
        }
        let next = self.next(first);
        let left = |at: usize| !self.is_done(at) && self.operations[at].end.is_some();
        if !(first..self.operations.len()).any(left) {
            return true;
        }
        if self.seen.len() >= BUDGET {
            self.given_up = true;
            return false;
        }
        if !self.seen.insert((self.done.clone(), state)) {
            return false;
        }
        if placed >= self.best.0 {
            self.best = (placed, self.describe(state, &next));
        }
        // A read-only operation that fits the current state can be linearized now without ruling out any order.
        let idle = next.iter().find(|at| {
            let Operation { end, action, .. } = self.operations[**at];
            let only_looks =
                matches!(action, Action::Get(_) | Action::Remove { existed: Some(false) });
            end.is_some() && only_looks && action.apply(state).is_some()
        });
        if let Some(&at) = idle {
            return self.place(at, state, first, placed);
        }
        next.into_iter().any(|at| match self.operations[at].action.apply(state) {
            // One of unknown end that changes nothing is better kept for later.
            Some(after) if after != state || self.operations[at].end.is_some() => {
                self.place(at, after, first, placed)
            }
            _ => false,
        })
    }

    fn place(&mut self, at: usize, after: Value, first: usize, placed: usize) -> bool {
        self.flip(at);
        let found = self.from(after, first, placed + 1);
        self.flip(at);
        found
    }

    fn describe(&self, state: Value, next: &[usize]) -> String {
        let mut text = format!("at {state:?} none of these fits:");
        for at in next.iter().take(20) {
            let _ = write!(text, "\n  {:?}", self.operations[*at]);
        }
        text
    }
}

mod tests {
    use straightway_testing::Random;

    use super::*;

    fn op(call: u64, end: u64, action: Action) -> Operation {
        Operation { call, end: (end != 0).then_some(end), action }
    }

    fn put(value: u32) -> Action {
        Action::Put { value, replaced: None }
    }

    fn get(value: u32) -> Action {
        Action::Get(Some(value))
    }

    const NONE: Action = Action::Get(None);
    const REMOVE: Action = Action::Remove { existed: None };

    #[track_caller]
    fn good(history: &[Operation]) {
        assert_eq!(check(history), Verdict::Linearizable);
    }

    #[track_caller]
    fn bad(history: &[Operation]) {
        assert!(matches!(check(history), Verdict::Violated(_)), "{history:?}");
    }

    #[test]
    fn histories_that_are_known_to_be_good() {
        good(&[]);
        good(&[
            op(1, 2, NONE),
            op(3, 4, put(1)),
            op(5, 6, get(1)),
            op(7, 8, REMOVE),
            op(9, 10, NONE),
        ]);
        // Two at a time: either order, as the readers saw it.
        good(&[op(1, 9, put(1)), op(2, 9, put(2)), op(3, 4, get(2)), op(5, 6, get(1))]);
        // Read before its put was answered.
        good(&[op(1, 9, put(1)), op(2, 3, NONE), op(4, 5, get(1))]);
        // A put without an answer: happened late, or never.
        good(&[op(1, 0, put(1)), op(2, 3, NONE), op(50, 60, get(1))]);
        good(&[op(1, 0, put(1)), op(2, 3, NONE), op(50, 60, NONE)]);
        // A removal without an answer.
        good(&[op(1, 2, put(1)), op(3, 0, REMOVE), op(4, 5, get(1)), op(6, 7, NONE)]);
        // A look-up without an answer says nothing, whatever it holds.
        good(&[op(1, 2, put(1)), op(3, 0, get(7)), op(4, 5, get(1))]);
        // Answers that say what was there before.
        good(&[
            op(1, 5, Action::Put { value: 1, replaced: Some(true) }),
            op(1, 5, Action::Put { value: 2, replaced: Some(false) }),
            op(6, 7, get(1)),
            op(8, 9, Action::Remove { existed: Some(true) }),
            op(10, 11, Action::Remove { existed: Some(false) }),
        ]);
    }

    #[test]
    fn histories_that_are_known_to_be_bad() {
        // A value that was never put.
        bad(&[op(1, 2, get(1))]);
        // Stale.
        bad(&[op(1, 2, put(1)), op(3, 4, put(2)), op(5, 6, get(1))]);
        bad(&[op(1, 2, put(1)), op(3, 4, NONE)]);
        // Purged, and served.
        bad(&[op(1, 2, put(1)), op(3, 4, REMOVE), op(5, 6, get(1))]);
        // The new value, then the old one again, while the put was under way.
        bad(&[op(1, 2, put(1)), op(3, 9, put(2)), op(4, 5, get(2)), op(6, 7, get(1))]);
        // Happened, and then had not.
        bad(&[op(1, 0, put(1)), op(2, 3, get(1)), op(4, 5, NONE)]);
        // An unknown removal explains one disappearance, not two.
        bad(&[
            op(1, 2, put(1)),
            op(3, 0, REMOVE),
            op(4, 5, NONE),
            op(6, 7, put(2)),
            op(8, 9, get(2)),
            op(10, 11, NONE),
        ]);
        // Answers that cannot both be true.
        bad(&[
            op(1, 5, Action::Put { value: 1, replaced: Some(false) }),
            op(1, 5, Action::Put { value: 2, replaced: Some(false) }),
        ]);
        bad(&[op(1, 2, put(1)), op(3, 4, Action::Remove { existed: Some(false) })]);
        // A call after the end of another is after it.
        bad(&[op(1, 2, put(1)), op(3, 4, get(2)), op(5, 6, put(2))]);
    }

    /// All orders, tried one by one.
    fn exhaustive(left: &[Operation], state: Value) -> bool {
        left.iter().all(|operation| operation.end.is_none())
            || (0..left.len()).any(|at| {
                let operation = left[at];
                let free =
                    left.iter().all(|other| other.end.is_none_or(|end| end >= operation.call));
                let mut rest = left.to_vec();
                rest.remove(at);
                free && operation.action.apply(state).is_some_and(|after| exhaustive(&rest, after))
            })
    }

    #[test]
    fn small_histories_are_judged_as_by_trying_every_order() {
        let mut random = Random::new(0x5eed);
        let mut verdicts = [0; 2];
        for _ in 0..20_000 {
            let len = 2 + random.below(5);
            let history: Vec<_> = (0..len)
                .map(|n| {
                    let call = 1 + random.below(12);
                    let end = call + 1 + random.below(8);
                    let claim = [None, Some(true), Some(false)]
                        [usize::try_from(random.below(3)).expect("few")];
                    let value = u32::try_from(n).expect("few");
                    let action = match random.below(4) {
                        0 => Action::Put { value, replaced: claim },
                        1 => Action::Remove { existed: claim },
                        2 => NONE,
                        _ => get(u32::try_from(random.below(len)).expect("few")),
                    };
                    op(call, if random.below(6) == 0 { 0 } else { end }, action)
                })
                .collect();
            let answered: Vec<_> = history
                .iter()
                .copied()
                .filter(|operation| {
                    operation.end.is_some() || !matches!(operation.action, Action::Get(_))
                })
                .collect();
            let expected = exhaustive(&answered, None);
            assert_eq!(check(&history) == Verdict::Linearizable, expected, "{history:?}");
            verdicts[usize::from(expected)] += 1;
        }
        assert!(verdicts.iter().all(|count| *count > 1000), "{verdicts:?}");
    }

    /// The history of five clients of a linearizable register. Some operations have no answer.
    fn long_history(random: &mut Random, len: usize) -> Vec<Operation> {
        let mut free_at = [0; 5];
        let mut state = None;
        let mut now = 0;
        let mut history = Vec::new();
        for n in 0..len {
            now += 1 + random.below(10);
            let client = usize::try_from(random.below(5)).expect("few");
            let call = now.saturating_sub(random.below(30)).max(free_at[client] + 1);
            now = now.max(call);
            let end = now + 1 + random.below(30);
            free_at[client] = end;
            let existed = Some(state.is_some());
            let action = match random.below(5) {
                0 => Action::Put { value: u32::try_from(n).expect("few"), replaced: existed },
                1 => Action::Remove { existed },
                _ => Action::Get(state),
            };
            state = action.apply(state).expect("it fits");
            let unknown = random.below(40) == 0;
            let action = match action {
                Action::Put { value, .. } if unknown => Action::Put { value, replaced: None },
                Action::Remove { .. } if unknown => Action::Remove { existed: None },
                known => known,
            };
            history.push(op(call, if unknown { 0 } else { end }, action));
        }
        history
    }

    #[test]
    fn long_histories_of_a_register_are_good_until_one_answer_is_stale() {
        let mut random = Random::new(77);
        for _ in 0..20 {
            let mut history = long_history(&mut random, 500);
            good(&history);
            let end =
                history.iter().filter_map(|operation| operation.end).max().expect("some ended");
            history.push(op(end + 1, end + 2, put(9000)));
            history.push(op(end + 3, end + 4, REMOVE));
            good(&history);
            history.push(op(end + 5, end + 6, get(9000)));
            bad(&history);
        }
    }
}
