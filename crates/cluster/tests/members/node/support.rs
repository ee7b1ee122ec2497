//! Members for the tests, and helpers to use them.
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use straightway_cluster::catalogue::{Condition, Entry};
use straightway_cluster::memory::{Fault, MemoryStore, NoObserver};
use straightway_cluster::{
    Arriving, Cluster, ClusterConfig, ClusterError, Consistency, Fetched, JoinRole, ObjectId,
    ObjectInfo, ObjectStore, PutOutcome, RaftId, Start,
};
use straightway_testing::{PATIENCE, quiet_port, until};

/// No member counts as lost during a test.
pub(crate) const LATE_REPAIR: Duration = Duration::from_hours(1);

pub(crate) struct Node {
    pub(crate) cluster: Cluster,
    pub(crate) store: MemoryStore,
    _folder: tempfile::TempDir,
}

pub(crate) async fn start(start: Start) -> Node {
    start_with(start, 2, LATE_REPAIR).await
}

pub(crate) async fn start_with(start: Start, copies: usize, repair_after: Duration) -> Node {
    let folder = tempfile::tempdir().expect("a folder");
    let store = MemoryStore::new();
    let config = ClusterConfig {
        data_dir: folder.path().to_owned(),
        start,
        listen: (Ipv4Addr::LOCALHOST, quiet_port()).into(),
        advertise: Vec::new(),
        name: "test".to_owned(),
        http: String::new(),
        copies,
        repair_after,
        log_entries: 10_000,
        discover: false,
        compress: None,
    };
    let cluster = Cluster::start(config, Arc::new(store.clone()), Arc::new(NoObserver)).await;
    Node { cluster: cluster.expect("a member"), store, _folder: folder }
}

/// Three voters that reach each other.
pub(crate) async fn three() -> Vec<Node> {
    let nodes = vec![start(Start::First).await];
    assert!(nodes[0].cluster.ready(PATIENCE).await);
    joined(nodes, 2, LATE_REPAIR).await
}

/// Two voters, so each put is on both.
pub(crate) async fn two(repair_after: Duration) -> Vec<Node> {
    let first = start_with(Start::First, 2, repair_after).await;
    assert!(first.cluster.ready(PATIENCE).await);
    let ticket = first.cluster.ticket(PATIENCE, JoinRole::Voter).await.expect("a ticket");
    let second = start_with(Start::Join(Box::new(ticket)), 2, repair_after).await;
    assert!(second.cluster.ready(PATIENCE).await);
    first.cluster.add(second.cluster.id()).await.expect("a voter");
    assert!(first.cluster.ready(PATIENCE).await);
    vec![first, second]
}

/// Adds members to the cluster until it has three.
pub(crate) async fn joined(
    mut nodes: Vec<Node>,
    copies: usize,
    repair_after: Duration,
) -> Vec<Node> {
    let ticket = nodes[0].cluster.ticket(PATIENCE, JoinRole::Voter).await.expect("a ticket");
    while nodes.len() < 3 {
        let join = Start::Join(Box::new(ticket.clone()));
        nodes.push(start_with(join, copies, repair_after).await);
    }
    for node in &nodes {
        until("all vote and answer", || {
            let members = node.cluster.status().members;
            members.len() == 3
                && members.iter().all(|member| member.role != "learner" && member.healthy)
        })
        .await;
        assert!(node.cluster.ready(PATIENCE).await);
    }
    nodes
}

pub(crate) async fn put(node: &Node, key: &str, len: usize) -> Result<PutOutcome, ClusterError> {
    let object = node.cluster.new_object();
    let info = ObjectInfo { key: key.to_owned(), ..ObjectInfo::default() };
    let info = node.store.insert(object.id(), info, Bytes::from(vec![7; len]));
    node.cluster.put(object.id(), info, Condition::Any).await
}

pub(crate) async fn entry(node: &Node, key: &str) -> Arc<Entry> {
    let found = node.cluster.read(key, Consistency::Linearizable).await.expect("an answer");
    found.expect("an object")
}

/// Three members, and an object on the first two.
pub(crate) async fn on_two_of_three(len: usize) -> (Vec<Node>, Arc<Entry>) {
    let nodes = two(LATE_REPAIR).await;
    put(&nodes[0], "film", len).await.expect("stored");
    with_third(nodes, "film", LATE_REPAIR).await
}

/// Adds a member that knows the object and lacks it. It joins only after the put, because a slow put begins a further copy, which may
/// arrive at any later time.
pub(crate) async fn with_third(
    nodes: Vec<Node>,
    key: &str,
    repair_after: Duration,
) -> (Vec<Node>, Arc<Entry>) {
    let nodes = joined(nodes, 2, repair_after).await;
    let entry = entry(&nodes[2], key).await;
    assert_eq!(entry.holders.len(), 2);
    (nodes, entry)
}

/// A reader of a fetch. A fault must keep the store from taking the object, or the fetch may be over before it has this reader.
pub(crate) async fn reader(node: &Node, entry: &Arc<Entry>) -> Arriving {
    match node.cluster.fetch(entry).await {
        Ok(Fetched::Arriving(arriving)) => arriving,
        other => panic!("{other:?}"),
    }
}

/// Begins a fetch into a store without a fault, and returns its reader.
pub(crate) async fn begin(node: &Node, entry: &Arc<Entry>) -> Arriving {
    node.store.fail(Fault::Held);
    let arriving = reader(node, entry).await;
    node.store.fail(Fault::None);
    arriving
}

/// Evicts the object.
pub(crate) async fn evict(node: &Node, object: ObjectId) {
    node.store.forget(vec![object]).await;
    node.cluster.lost(object);
}

pub(crate) fn holders(node: &Node, object: ObjectId) -> Vec<RaftId> {
    let entry = node.cluster.catalogue().by_object(object);
    entry.map_or_default(|entry| entry.holders.to_vec())
}

/// The bytes that arrive, until the end.
pub(crate) async fn all_of(arriving: &mut Arriving) -> Result<Vec<u8>, ClusterError> {
    let mut found = Vec::new();
    while let Some(chunk) = arriving.next().await {
        found.extend_from_slice(&chunk?);
    }
    Ok(found)
}
