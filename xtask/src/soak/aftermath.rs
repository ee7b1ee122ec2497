//! Checks of the nodes after the load: they still store, release pins and space, end cleanly, and leave sound files.
use std::io;
use std::sync::atomic::Ordering::SeqCst;

use serde_json::{Value, json};
use straightway_testing::DescribedBody;
use straightway_testing::http::Client;

use super::deployment::{Deployment, OWN_IMAGE};
use super::node::{SoakNode, holds_in_time};
use super::origin::ANY;
use super::report::Report;

/// The space that an empty cache may still use, such as for its sorted keys.
const OWN_BYTES: u64 = 1 << 20;
/// No purge takes the ledger, whose history of pushes and keeps grows with the run. Its two copies end at about this size.
const MAX_LEDGER_BYTES: u64 = 9 << 20;

pub(super) fn check(deployment: &Deployment, report: &Report) {
    deployment.site.is_calm.store(true, SeqCst);
    let check_nodes = |kind, check: &dyn Fn(&SoakNode) -> io::Result<()>| {
        for node in &deployment.nodes {
            check(node).unwrap_or_else(|error| {
                report.violation(kind, format_args!("{}: {error}", node.name));
            });
        }
    };
    check_nodes("nothing is stored afterwards", &|node| {
        [1000, 300_000, 5 << 20].into_iter().try_for_each(|len| stores(node, len))
    });
    check_nodes("pins stay", &|node| falls_to(0, node, "/zero_copy/pins_held"));
    check_nodes("damage", &|node| {
        let cache = &node.api("GET", "/api/stats", None)?["cache"];
        report.add(
            "evictions since the last restart",
            cache["evictions"].as_u64().unwrap_or_default(),
        );
        require(cache["checksum_failures"] == 0 && cache["io_errors"] == 0, &cache.to_string())
    });
    // No purge of all takes an own image. `rm` fails if no push has succeeded, which is a violation too.
    let removed = deployment.nodes[0].command(&["rm", &format!("docker:{OWN_IMAGE}")]);
    removed.unwrap_or_else(|error| report.violation("own image not removed", error));
    check_nodes("space stays in use after a purge of all", &|node| {
        let purge = || node.api("POST", "/api/purge", Some(&json!({ "all": true })));
        require(holds_in_time(|| purge().is_ok()), "the purge fails")?;
        // Only a single node's room for keeps shows what its ledger takes.
        let ledger_bytes = if deployment.is_cluster() {
            MAX_LEDGER_BYTES * report.duration.as_secs().min(3600) / 3600
        } else {
            let cache = &node.api("GET", "/api/stats", None)?["cache"];
            let [limit, room] =
                ["keep_limit_bytes", "keep_room_bytes"].map(|it| cache[it].as_u64());
            limit.unwrap_or_default().saturating_sub(room.unwrap_or(u64::MAX))
        };
        falls_to(OWN_BYTES + ledger_bytes, node, "/cache/bytes")
    });
    // Gives fsck something to read.
    check_nodes("nothing is stored afterwards", &|node| stores(node, 2 << 20));
    for line in deployment.registry.lines() {
        report.violation("request for an own name at the origin", line);
    }
    check_nodes("exit", &SoakNode::terminate);
    check_nodes("panic", &has_no_panic);
    check_nodes("fsck", &passes_fsck);
}

pub(super) fn has_no_panic(node: &SoakNode) -> io::Result<()> {
    let log = node.log();
    let panic: Vec<_> = log.lines().skip_while(|line| !line.contains("panicked")).take(2).collect();
    require(panic.is_empty(), &panic.join(" "))
}

pub(super) fn passes_fsck(node: &SoakNode) -> io::Result<()> {
    let output = node.fsck()?;
    require(
        output.status.success(),
        &String::from_utf8_lossy(&[output.stdout, output.stderr].concat()),
    )
}

/// Checks that the node stores a response and an own object of this length, and serves them from its cache.
fn stores(node: &SoakNode, len: usize) -> io::Result<()> {
    let proxied = format!("{ANY}{}/{len}", node.name);
    let object_path = format!("/own/{}/{len}", node.name);
    let body = DescribedBody::new(&proxied, 1).part(0, len);
    let is_stored = || -> io::Result<bool> {
        let mut client = Client::connect(node.data)?;
        client.get(&proxied)?;
        let cached =
            client.request("GET", &proxied, &[("cache-control", "only-if-cached")], None)?;
        Ok(cached.body == body
            && client.put(&object_path, &body)? < 300
            && client.get(&object_path)?.body == body)
    };
    require(holds_in_time(|| is_stored().unwrap_or(false)), &format!("{len} bytes"))
}

fn falls_to(limit: u64, node: &SoakNode, statistic: &str) -> io::Result<()> {
    let mut value = Value::Null;
    let has_fallen = holds_in_time(|| {
        let stats = node.api("GET", "/api/stats", None).unwrap_or_default();
        value = stats.pointer(statistic).cloned().unwrap_or_default();
        value.as_u64().is_some_and(|value| value <= limit)
    });
    require(has_fallen, &format!("{statistic} is {value}"))
}

fn require(holds: bool, otherwise: &str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(otherwise)) }
}
