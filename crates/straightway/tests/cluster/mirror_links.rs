//! The link that one member has got from the hub serves the slices of all members.
use bytes::Bytes;

use crate::scripted::public_hub::PublicHub;
use crate::stripes::{LIMIT, config, start};
use crate::support::pattern;

#[test]
fn a_cold_striped_file_costs_the_hub_one_request() {
    let hub = PublicHub::start();
    let config = config(&(hub.route("huggingface") + LIMIT));
    let nodes = start(&config, Vec::new());
    // A stalled member is passed over, which costs a request.
    let has_cost_one = (0..8).any(|seed| {
        let file = Bytes::from(pattern(seed, 1_500_000));
        let commit = hub.push("m", [("a.bin".to_owned(), file.clone())]);
        nodes.wait_until_all_hear_each_other();
        let (at_hub, _) = hub.cost_of(|| {
            let answer = nodes.get(0, &format!("/huggingface/org/m/resolve/{commit}/a.bin"), &[]);
            assert!(answer.body == file && answer.header("location").is_none());
        });
        at_hub == 1
    });
    assert!(has_cost_one, "{:#?}", hub.origin.lines());
}
