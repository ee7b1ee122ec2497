//! Attributes of objects, which each copy includes.
use std::sync::Arc;

use bytes::Bytes;
use straightway_cluster::ObjectInfo;
use straightway_cluster::catalogue::{Condition, Entry};

use super::support::{LATE_REPAIR, Node, begin, two, with_third};

/// Three members, and an object with attributes on the first two.
async fn put_on_two(key: &str, attributes: &Bytes) -> (Vec<Node>, Arc<Entry>) {
    let nodes = two(LATE_REPAIR).await;
    let object = nodes[0].cluster.new_object_with_attributes();
    let info = ObjectInfo { key: key.to_owned(), ..ObjectInfo::default() };
    nodes[0].store.set_attributes(object.id(), attributes.clone());
    let info = nodes[0].store.insert(object.id(), info, Bytes::from(vec![7; 1000]));
    nodes[0].cluster.put(object.id(), info, Condition::Any).await.expect("stored");
    with_third(nodes, key, LATE_REPAIR).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_copy_has_the_attributes_of_the_object() {
    let attributes = Bytes::from(vec![0xa5; straightway_cluster::MAX_ATTRIBUTES_BYTES]);
    let (nodes, entry) = put_on_two("film", &attributes).await;
    let object = entry.object;
    assert_eq!(nodes[1].store.attributes(object), attributes, "sent");
    let asked = nodes[2].cluster.attributes(&entry).await.expect("an answer");
    assert_eq!(asked, attributes);
    assert!(nodes[2].store.get(object).is_none(), "the question brings no body");
    assert!(begin(&nodes[2], &entry).await.stored().await);
    assert_eq!(nodes[2].store.attributes(object), attributes, "fetched");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_copy_has_none_finds_them_elsewhere_or_learns_that_they_are_lost() {
    let attributes = Bytes::from_static(b"attributes");
    let (nodes, entry) = put_on_two("film", &attributes).await;
    // As an earlier version would store it.
    nodes[1].store.set_attributes(entry.object, Bytes::new());
    assert_eq!(nodes[1].cluster.attributes(&entry).await.expect("an answer"), attributes);
    nodes[0].store.set_attributes(entry.object, Bytes::new());
    assert_eq!(nodes[2].cluster.attributes(&entry).await.expect("an answer"), Bytes::new());
}
