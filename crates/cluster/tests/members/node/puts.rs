//! When a put returns, and with which result.
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use straightway_cluster::catalogue::Condition;
use straightway_cluster::memory::Fault;
use straightway_cluster::{
    ClusterError, JoinRole, ObjectId, ObjectInfo, PutOutcome, Start, StoreError,
};
use straightway_testing::{PATIENCE, skips_long_test, until};
use tokio::task::JoinHandle;

use super::support::{Node, entry, holders, put, start, three};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_waits_for_no_single_member_and_says_when_there_is_no_room() {
    let nodes = three().await;
    // One of two other members stands still, which may be the nearer one.
    nodes[1].store.fail(Fault::Slow(Duration::from_hours(1)));
    assert_eq!(put(&nodes[0], "slow", 1000).await.expect("stored"), PutOutcome::Created);
    nodes[1].store.fail(Fault::None);
    // A member without room is skipped. If two have none, the put fails.
    nodes[1].store.fail(Fault::Full(0));
    assert_eq!(put(&nodes[0], "full", 1000).await.expect("stored"), PutOutcome::Created);
    nodes[2].store.fail(Fault::Full(0));
    let held = nodes[0].store.len();
    let refused = put(&nodes[0], "fuller", 1000).await;
    assert!(matches!(refused, Err(ClusterError::Store(StoreError::Full { .. }))), "{refused:?}");
    assert_eq!(nodes[0].store.len(), held, "an unannounced object is deleted");
    // The caller's mistake is reported before anything is stored.
    let tags = vec!["t".to_owned(); 65];
    let wrong = nodes[0].cluster.check(&ObjectInfo { tags, ..ObjectInfo::default() });
    assert!(matches!(wrong, Err(ClusterError::Config { .. })), "{wrong:?}");
}

/// A put on the first of three members. Its copies have begun and stand still on both others.
async fn held_up(nodes: &[Node]) -> (JoinHandle<Result<PutOutcome, ClusterError>>, ObjectId) {
    nodes[1].store.fail(Fault::Held);
    nodes[2].store.fail(Fault::Held);
    let first = nodes[0].cluster.clone();
    let store = nodes[0].store.clone();
    let object = first.new_object();
    let id = object.id();
    let info = ObjectInfo { key: "film".to_owned(), ..ObjectInfo::default() };
    let info = store.insert(id, info, Bytes::from(vec![7; 1000]));
    let begun = tokio::spawn(async move {
        let _object = object;
        first.put(id, info, Condition::Any).await
    });
    until("both have begun to store it", || nodes[1..].iter().all(|node| node.store.held() > 0))
        .await;
    (begun, id)
}

/// Of three members, one other makes a majority. Of five, two others are needed.
async fn grow_to_five(nodes: &mut Vec<Node>) {
    for _ in 0..2 {
        let ticket = nodes[0].cluster.ticket(PATIENCE, JoinRole::Voter).await.expect("a ticket");
        nodes.push(start(Start::Join(Box::new(ticket))).await);
    }
    until("five vote", || {
        let status = nodes[0].cluster.status();
        status.members.iter().filter(|member| member.role != "learner").count() == 5
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_waits_for_a_majority_of_the_voters_at_its_log_index() {
    if skips_long_test() {
        return;
    }
    let mut nodes = three().await;
    let (begun, id) = held_up(&nodes).await;
    grow_to_five(&mut nodes).await;
    nodes[1].store.fail(Fault::None);
    assert_eq!(begun.await.expect("no panic").expect("stored"), PutOutcome::Created);
    let known = holders(&nodes[0], id);
    assert!(known.len() >= 3, "{known:?}");
    for node in &nodes {
        let holds = node.store.get(id).is_some();
        assert!(holds || !known.contains(&node.cluster.id()), "{known:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_lane_shows_its_round_trip() {
    if skips_long_test() {
        return;
    }
    let nodes = three().await;
    until("pings on the append lane", || {
        let peers = nodes[1].cluster.metrics().peers;
        peers.len() == 2 && peers.iter().all(|peer| peer.append.rtt_us() > 0)
    })
    .await;
}

/// The abandoned objects, once there are some. A member that could not be asked in time reports none.
async fn abandoned(node: &Node, objects: &[ObjectId]) -> Vec<ObjectId> {
    let asked = async {
        loop {
            let found = node.cluster.abandoned(objects.iter().copied()).await;
            if !found.is_empty() {
                return found;
            }
            // Pause: other members are at work.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, asked).await.expect("something is abandoned")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_of_a_put_under_way_are_not_removed_by_other_members() {
    if skips_long_test() {
        return;
    }
    let mut nodes = three().await;
    let under_way = nodes[1].cluster.new_object();
    let unknown = ObjectId { node: 99, serial: 1 };
    let all = [under_way.id(), unknown];
    for node in &nodes {
        assert_eq!(abandoned(node, &all).await, [unknown], "the put's member is asked");
    }
    let id = under_way.id();
    drop(under_way);
    for node in &nodes {
        assert_eq!(abandoned(node, &[id]).await, [id]);
    }
    // A member that cannot be asked may return.
    let gone = nodes.remove(1);
    gone.cluster.stop().await;
    assert!(nodes[0].cluster.abandoned([id]).await.is_empty());
    for node in nodes {
        node.cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_of_a_member_that_becomes_known_during_the_search_are_not_abandoned() {
    let first = start(Start::First).await;
    assert!(first.cluster.ready(PATIENCE).await);
    let id = ObjectId { node: first.cluster.id() + 1, serial: 1 };
    // Hold a search at its read barrier. Raft's thread can answer within the first poll, so this may take several attempts.
    let held_search = (0..10_000).find_map(|_| {
        let mut search = Box::pin(first.cluster.abandoned([id]));
        let poll = search.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        poll.is_pending().then_some(search)
    });
    let ticket = first.cluster.ticket(PATIENCE, JoinRole::Voter).await.expect("a ticket");
    let second = start(Start::Join(Box::new(ticket))).await;
    assert_eq!(second.cluster.id(), id.node);
    assert!(first.cluster.ready(PATIENCE).await);
    assert!(held_search.expect("a search waits").await.is_empty(), "the member was not asked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_that_stays_short_of_copies_is_not_called_stored() {
    if skips_long_test() {
        return;
    }
    let mut nodes = three().await;
    let (begun, id) = held_up(&nodes).await;
    grow_to_five(&mut nodes).await;
    // Only the second member takes its copy, and three of the five are needed.
    nodes.remove(2).cluster.stop().await;
    for node in &nodes[2..] {
        node.store.fail(Fault::Full(0));
    }
    nodes[1].store.fail(Fault::None);
    let result = begun.await.expect("no panic");
    assert!(matches!(result, Err(ClusterError::Timeout { .. })), "{result:?}");
    // An unknown result does not mean that nothing happened.
    assert_eq!(entry(&nodes[0], "film").await.object, id);
    assert_eq!(holders(&nodes[0], id), [nodes[0].cluster.id(), nodes[1].cluster.id()]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_under_way_ends_with_its_node() {
    if skips_long_test() {
        return;
    }
    let mut nodes = three().await;
    for other in nodes.split_off(1) {
        other.cluster.stop().await;
    }
    let first = &nodes[0].cluster;
    let (removed, ()) = tokio::join!(first.remove("film", Condition::Any), first.stop());
    assert!(matches!(removed, Err(ClusterError::Stopped { .. })), "{removed:?}");
    let later = first.remove("film", Condition::Any).await;
    assert!(matches!(later, Err(ClusterError::Stopped { .. })), "{later:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_put_of_a_learner_is_copied_to_a_voter() {
    let mut nodes = three().await;
    let voters: Vec<_> = nodes.iter().map(|node| node.cluster.id()).collect();
    let ticket = nodes[0].cluster.ticket(PATIENCE, JoinRole::Learner).await.expect("a ticket");
    for _ in 0..4 {
        nodes.push(start(Start::Join(Box::new(ticket.clone()))).await);
    }
    for learner in &nodes[3..] {
        until("all answer", || {
            learner.cluster.status().members.iter().filter(|member| member.healthy).count()
                == nodes.len()
        })
        .await;
        put(learner, "key", 1000).await.expect("stored");
        let holders = &entry(learner, "key").await.holders;
        assert!(holders.iter().any(|id| voters.contains(id)), "{holders:?}");
        until("append lanes to all voters, and never one to a learner", || {
            let peers = learner.cluster.metrics().peers;
            peers.iter().all(|peer| (peer.append.connections > 0) == voters.contains(&peer.id))
        })
        .await;
    }
}
