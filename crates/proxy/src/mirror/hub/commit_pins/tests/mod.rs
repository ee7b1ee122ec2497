//! The table by rows, and the agreement of members under seeded delays and failures, on a paused clock.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use parking_lot::Mutex;
use serde_json::{Value, json};
use straightway_testing::Random;
use tokio::time::{advance, sleep};

use super::service::{CommitPins, PinError};
use super::table::{LIFETIME_MS, MAX_PINS_PER_ADDRESS, PinTable};
use crate::origin::membership::{Membership, PeerMember, ProxyCall, PurgeScope};
use crate::payloads::commit::Commit;
use crate::payloads::commit_pin::CommitPinKey;

const MEMBERS: u64 = 4;

fn commit(number: u64) -> Commit {
    Commit::from_id(&format!("{number:040x}")).unwrap()
}

fn reader() -> CommitPinKey {
    CommitPinKey::new(None, &["reader"])
}

#[derive(Debug)]
struct Network {
    members: Mutex<BTreeMap<u64, Arc<CommitPins>>>,
    voters: Mutex<[Vec<u64>; 2]>,
    cut_off: Mutex<Option<u64>>,
    random: Mutex<Random>,
}

#[derive(Debug)]
struct MemberView {
    id: u64,
    network: Arc<Network>,
}

impl Network {
    fn new(seed: u64) -> Arc<Self> {
        let network = Arc::new(Self {
            members: Mutex::default(),
            voters: Mutex::new([(0..=MEMBERS).collect(), Vec::new()]),
            cut_off: Mutex::default(),
            random: Mutex::new(Random::new(seed)),
        });
        for id in 0..MEMBERS {
            network.restart(id);
        }
        network
    }

    fn restart(self: &Arc<Self>, id: u64) {
        let mut pins = CommitPins::new(Some(Arc::new(MemberView { id, network: self.clone() })));
        pins.rank = self.random.lock().next_u64();
        self.members.lock().insert(id, Arc::new(pins));
    }

    fn member(&self, id: u64) -> Arc<CommitPins> {
        self.members.lock()[&id].clone()
    }

    async fn delay(&self, most_ms: u64) {
        let pause = Duration::from_millis(self.random.lock().below(most_ms));
        // Pause: the delay is the fault itself, on a paused clock.
        sleep(pause).await;
    }

    /// A successful request at a member whose mirror has the branch at `newest`.
    async fn read(&self, id: u64, newest: u64) -> Result<Commit, PinError> {
        self.delay(50).await;
        let pins = self.member(id);
        let found = match pins.find(&reader()).await? {
            Some(found) => found,
            None => pins.propose(&reader(), &commit(newest)).await?,
        };
        pins.confirm(&reader(), &found).await?;
        Ok(found)
    }

    async fn read_everywhere(&self) -> Vec<Result<Commit, PinError>> {
        join_all((0..2 * MEMBERS).map(|number| self.read(number % MEMBERS, number))).await
    }
}

impl Membership for MemberView {
    fn applied(&self) -> u64 {
        0
    }

    /// The lease outlasts a cut.
    fn may_serve(&self) -> bool {
        true
    }

    fn ready(&self, _: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    fn keeper(&self, _: &str) -> Option<PeerMember> {
        None
    }

    /// The last one runs an earlier release, and never answers.
    fn others(&self) -> Vec<PeerMember> {
        let member = |id| PeerMember {
            id,
            name: String::new(),
            http: String::new(),
            cluster_ip: None,
            joined: 0,
        };
        (0..=MEMBERS).filter(|id| *id != self.id).map(member).collect()
    }

    fn voter_sets(&self) -> [Vec<Option<u64>>; 2] {
        let sets = self.network.voters.lock().clone();
        sets.map(|voters| voters.into_iter().map(|id| (id != self.id).then_some(id)).collect())
    }

    fn ask(&self, member: u64, call: ProxyCall, _: Duration) -> BoxFuture<'_, Option<Value>> {
        Box::pin(async move {
            let ProxyCall::CommitPin(call) = call else { return None };
            self.network.delay(20).await;
            let cut_off = *self.network.cut_off.lock();
            if member == MEMBERS || cut_off == Some(self.id) || cut_off == Some(member) {
                return None;
            }
            let answer = self.network.member(member).handle_member_call(call).ok();
            self.network.delay(20).await;
            answer
        })
    }

    fn proof_for(&self, _: u64) -> Option<String> {
        Some(String::new())
    }

    fn others_may_keep<'a>(&'a self, _: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    fn purge<'a>(&'a self, _: PurgeScope, _: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }
}

#[test]
fn only_its_commit_renews_a_pin() {
    let mut table = PinTable::default();
    for (now_ms, offered, held) in
        [(0, 1, 1), (5, 1, 1), (LIFETIME_MS + 4, 2, 1), (LIFETIME_MS + 5, 2, 2)]
    {
        table.insert_or_renew(&reader(), &commit(offered), now_ms);
        assert_eq!(table.get(&reader(), now_ms).unwrap().commit, commit(held), "at {now_ms}");
    }
}

#[test]
fn an_address_with_too_many_pins_keeps_them_and_harms_no_other() {
    let mut table = PinTable::default();
    let mut is_taken = |address: u8, number: usize, now_ms| {
        let name = CommitPinKey::new(Some([10, 0, 0, address].into()), &[&number.to_string()]);
        table.insert_or_renew(&name, &commit(1), now_ms);
        table.get(&name, now_ms).is_some()
    };
    assert!((0..MAX_PINS_PER_ADDRESS).all(|number| is_taken(1, number, 0)));
    assert!(!is_taken(1, MAX_PINS_PER_ADDRESS, 0));
    assert!(is_taken(1, 0, 0) && is_taken(2, 0, 0));
    assert!(is_taken(1, MAX_PINS_PER_ADDRESS, LIFETIME_MS));
}

#[test]
fn a_commit_has_the_hubs_date_if_that_is_in_the_past() {
    let made_up = commit(1).date_seconds;
    for (date, seconds) in [
        ("2020-01-01T00:00:00.000Z", 1_577_836_800),
        ("2100-01-01T00:00:00.000Z", made_up),
        ("never", made_up),
    ] {
        let description = json!({ "sha": commit(1).id, "lastModified": date }).to_string();
        assert_eq!(
            Commit::from_revision_json(description.as_bytes()).unwrap().date_seconds,
            seconds
        );
    }
}

#[tokio::test(start_paused = true)]
async fn simultaneous_first_requests_agree_and_the_pin_outlasts_each_member() {
    for seed in 0..50 {
        let network = Network::new(seed);
        let answers = network.read_everywhere().await;
        assert!(
            answers.iter().all(|answer| answer.is_ok() && *answer == answers[0]),
            "seed {seed}: {answers:?}"
        );
        for id in 0..MEMBERS {
            advance(Duration::from_mins(10)).await;
            network.restart(id);
            assert_eq!(network.read(id, 99).await, answers[0], "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_during_the_first_requests_never_gives_two_commits() {
    for seed in 0..100 {
        let network = Network::new(seed);
        let restarting = async {
            network.delay(150).await;
            network.restart(seed % MEMBERS);
        };
        let (mut answers, ()) = join(network.read_everywhere(), restarting).await;
        answers.extend(network.read_everywhere().await);
        let commits: BTreeSet<_> = answers.into_iter().flatten().map(|commit| commit.id).collect();
        assert!(commits.len() <= 1, "seed {seed}: {commits:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_cut_off_makes_no_pin_and_a_conflict_ends_despite_retries() {
    let network = Network::new(1);
    *network.cut_off.lock() = Some(0);
    assert_eq!(network.read(0, 1).await, Err(PinError::NoMajority));
    assert_eq!(network.member(0).propose(&reader(), &commit(1)).await, Err(PinError::NoMajority));
    assert_eq!(network.member(0).confirm(&reader(), &commit(1)).await, Err(PinError::NoMajority));
    advance(CommitPins::RENEWAL_INTERVAL).await;
    assert_eq!(network.read(0, 2).await, Err(PinError::NoMajority));
    assert_eq!(network.read(1, 2).await, Ok(commit(2)));
    *network.cut_off.lock() = None;
    for expected in [Err(PinError::Conflict), Ok(commit(3))] {
        advance(Duration::from_mins(6)).await;
        assert_eq!(network.read(2, 3).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_confirmed_pin_outlasts_a_crash_also_after_a_failed_write() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let start = || {
        let pins = CommitPins::new(None);
        pins.open_journal(data.join("pins"));
        pins
    };
    std::fs::write(&data, "").unwrap();
    let pins = start();
    pins.confirm(&CommitPinKey::new(None, &["other"]), &commit(2)).await.unwrap();
    std::fs::remove_file(&data).unwrap();
    pins.confirm(&reader(), &commit(1)).await.unwrap();
    assert_eq!(start().find(&reader()).await, Ok(Some(commit(1))));
}

#[tokio::test(start_paused = true)]
async fn a_cut_during_the_first_requests_never_gives_two_commits() {
    for seed in 0..100 {
        let network = Network::new(seed);
        let cutting = async {
            network.delay(150).await;
            *network.cut_off.lock() = Some(seed % MEMBERS);
        };
        let (mut answers, ()) = join(network.read_everywhere(), cutting).await;
        answers.extend(network.read_everywhere().await);
        let commits: BTreeSet<_> = answers.into_iter().flatten().map(|commit| commit.id).collect();
        assert!(commits.len() <= 1, "seed {seed}: {commits:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_is_cut_off_uses_a_pin_only_while_the_others_hold_it() {
    let network = Network::new(1);
    network.read(0, 1).await.unwrap();
    *network.cut_off.lock() = Some(0);
    for expected in [Ok(commit(1)), Err(PinError::NoMajority)] {
        advance(Duration::from_mins(6)).await;
        assert_eq!(network.read(0, 2).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_joint_configuration_needs_a_majority_of_both_sets() {
    for (sets, expected) in [
        ([vec![0, 1, 2], vec![0, 3, MEMBERS]], Err(PinError::NoMajority)),
        ([vec![0, 3, MEMBERS], vec![0, 1, 2]], Err(PinError::NoMajority)),
        ([vec![0, 1, 3], vec![0, 2, MEMBERS]], Ok(commit(1))),
    ] {
        let network = Network::new(1);
        *network.voters.lock() = sets;
        *network.cut_off.lock() = Some(3);
        assert_eq!(network.read(0, 1).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn only_voters_count_towards_the_majority() {
    let network = Network::new(1);
    *network.voters.lock() = [vec![0], Vec::new()];
    *network.cut_off.lock() = Some(0);
    assert_eq!(network.read(0, 1).await, Ok(commit(1)));
    assert_eq!(network.read(1, 2).await, Err(PinError::NoMajority));
}
