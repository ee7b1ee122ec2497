//! Nodes that join and leave: valid and invalid tickets, the commands of `straightway cluster`, and a member whose disk was replaced.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use straightway_cluster::net::TicketSecret;
use straightway_cluster::{ClusterId, JoinRole, Ticket};
use straightway_testing::{Node, PATIENCE, holds_within, skips_long_test};

use crate::load::{Load, serves};
use crate::nodes::{Nodes, insist, wipe};

/// Checks the exit code of a failed command, and returns its standard error.
fn failure(output: &Output, code: i32) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    stderr
}

fn json(output: &Output) -> Value {
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Runs a node that cannot start, to its end.
fn serve(cache: &Path, how: &[&str]) -> Output {
    let mut command =
        Node::command(cache, &["--size", "256MiB", "--cluster-listen", "127.0.0.1:0"]);
    command.args(how).env("STRAIGHTWAY_LOG", "off");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program runs");
    if !holds_within(PATIENCE, || child.try_wait().expect("a child").is_some()) {
        drop(child.kill());
        panic!("it goes on: {:?}", child.wait_with_output());
    }
    child.wait_with_output().expect("its output")
}

fn members(status: &Value) -> Vec<(u64, String)> {
    let members = status["members"].as_array().expect("members");
    let of = |member: &Value| {
        (member["id"].as_u64().expect("an id"), member["role"].as_str().expect("a role").to_owned())
    };
    members.iter().map(of).collect()
}

fn voters(status: &Value) -> Vec<u64> {
    let voting = members(status).into_iter().filter(|(_, role)| role != "learner");
    voting.map(|(id, _)| id).collect()
}

fn wait_for_voters(nodes: &Nodes, at: usize, count: usize) {
    nodes.wait_for(&format!("{count} vote"), |nodes| {
        nodes.status(at).is_some_and(|status| voters(&status).len() == count)
    });
}

#[test]
fn from_one_to_three_to_five_to_three_under_load() {
    if skips_long_test() {
        return;
    }
    let mut nodes = Nodes::start(1);
    let mut load = Load::start(&nodes, &[0], 2);
    load.wait(0, Instant::now(), 20);
    let issued = json(&nodes.cli(0, &["cluster", "ticket", "--lifetime", "5m", "--json"]));
    let ticket = issued["ticket"].as_str().expect("a ticket").to_owned();
    assert!(issued["expires_ms"].is_u64(), "{issued}");
    for at in [1, 2] {
        nodes.push(&["--join", &ticket]);
        load.add(&nodes, at, 1);
    }
    wait_for_voters(&nodes, 0, 3);
    load.wait(2, Instant::now(), 20);

    // By default, the fourth member stays a learner until a fifth joins.
    let text = nodes.cli(1, &["cluster", "ticket"]).stdout;
    let ticket = String::from_utf8(text).expect("text");
    nodes.push(&["--join", ticket.trim()]);
    let fourth = nodes.id(3);
    assert_eq!(voters(&nodes.status(0).expect("a status")).len(), 3);
    let status = json(&nodes.cli(0, &["cluster", "add", &fourth.to_string(), "--json"]));
    assert!(voters(&status).contains(&fourth), "{status}");
    let ticket = nodes.ticket(2);
    nodes.push(&["--join", &ticket]);
    let fifth = nodes.id(4);
    wait_for_voters(&nodes, 0, 5);
    for at in 0..3 {
        load.wait(at, Instant::now(), 20);
    }
    for at in [3, 4] {
        assert_eq!(nodes.client(at).put(&format!("/by/{at}"), b"").expect("an answer"), 201);
    }

    let status = json(&nodes.cli(1, &["cluster", "transfer", &fifth.to_string(), "--json"]));
    assert_eq!(status["leader"], fifth, "{status}");
    let text = nodes.cli(0, &["cluster", "status"]);
    let text = String::from_utf8_lossy(&text.stdout).into_owned();
    for word in ["leader", "follower", "rtt", "node4", "term"] {
        assert!(text.contains(word), "{text}");
    }

    // One that leads, and one that follows.
    for (at, id) in [(4, fifth), (3, fourth)] {
        let status = json(&nodes.cli(0, &["cluster", "remove", &id.to_string(), "--json"]));
        assert!(members(&status).iter().all(|(other, _)| *other != id), "{status}");
        let mut removed = nodes.nodes[at].take().expect("it runs");
        nodes.wait_for("the removed node ends", |_| {
            removed.child.try_wait().expect("a child").is_some()
        });
        assert_eq!(removed.child.wait().expect("its end").code(), Some(1));
        assert!(nodes.log(at).contains("has been removed"), "{}", nodes.log(at));
        // And does not come back by itself.
        if nodes.try_restart(at).is_ok() {
            let mut again = nodes.nodes[at].take().expect("it runs");
            nodes.wait_for("the removed node ends again", |_| {
                again.child.try_wait().expect("a child").is_some()
            });
            assert_eq!(again.child.wait().expect("its end").code(), Some(1));
        }
        assert!(nodes.log(at).contains("according to members"), "{}", nodes.log(at));
    }
    wait_for_voters(&nodes, 0, 3);
    for at in 0..3 {
        load.wait(at, Instant::now(), 20);
    }
    let acknowledged = load.stop();
    for at in 0..3 {
        serves(&nodes, at, &acknowledged);
    }
}

#[test]
fn a_node_whose_disk_is_lost_comes_back_as_a_new_member() {
    let mut nodes = Nodes::start_with(3, &["--repair-after", "20s"]);
    let load = Load::start(&nodes, &[0, 1, 2], 1);
    load.wait(2, Instant::now(), 20);
    let lost = nodes.id(2);
    let cluster = nodes.status(0).expect("a status")["cluster"].clone();
    nodes.kill(2);
    load.leave(2);

    // A node that has lost its log or its catalogue refuses to start.
    for part in ["log", "catalogue"] {
        let whole = nodes.data_dir(2).join(part);
        let aside = nodes.folder.path().join(part);
        std::fs::rename(&whole, &aside).expect("moved");
        let message = failure(&serve(&nodes.cache(2), &["--cluster"]), 1);
        assert!(message.contains("let it join again"), "without its {part}: {message}");
        drop(std::fs::remove_dir_all(&whole));
        std::fs::rename(&aside, &whole).expect("moved back");
    }

    wipe(&nodes, 2);
    // The ticket that it once joined by, or one like it: used up.
    let ticket = nodes.ticket(0);
    let new = nodes.push(&["--join", &ticket]);
    let message = failure(&serve(&nodes.cache(2), &["--join", &ticket]), 1);
    assert!(message.contains("has been used") && message.contains("cluster ticket"), "{message}");
    // Without a ticket, the node founds its own cluster, which does not affect the original one.
    nodes.restart(2);
    let alone = nodes.status(2).expect("a status");
    assert_ne!(alone["cluster"], cluster);
    assert_eq!(members(&alone), [(1, "leader".to_owned())]);
    nodes.kill(2);

    assert_eq!(nodes.status(new).expect("a status")["cluster"], cluster);
    assert!(nodes.id(new) > lost, "a new disk is a new member");
    json(&nodes.cli(0, &["cluster", "remove", &lost.to_string(), "--json"]));
    wait_for_voters(&nodes, 0, 3);
    let status = nodes.status(0).expect("a status");
    assert!(voters(&status).contains(&nodes.id(new)), "{status}");
    let acknowledged = load.stop();
    // The majority that acknowledged an object may have been the disk that is lost and one of the others: it is copied anew.
    nodes.wait_for("the new disk has everything", |nodes| {
        acknowledged.iter().all(|write| nodes.holds(new, &write.path))
    });
    nodes.wait_for("nothing is short of copies", |nodes| nodes.stat(0, "objects_short") == 0);
    // The new member counts towards the majority, so one of the other two may fail.
    nodes.kill(1);
    insist("a put", || nodes.client(0).put("/without", b"the other"));
    serves(&nodes, 0, &acknowledged);
    serves(&nodes, new, &acknowledged);
}

#[test]
fn a_renamed_cache_or_data_folder_is_noticed_before_anything_changes() {
    let mut nodes = Nodes::start(1);
    let cluster = nodes.status(0).expect("a status")["cluster"].clone();
    insist("a put", || nodes.client(0).put("/kept", b"kept"));
    nodes.kill(0);
    let cache = nodes.cache(0);
    let data = nodes.data_dir(0);
    let other_data = data.with_extension("moved");

    std::fs::rename(&data, &other_data).expect("moved");
    let message = failure(&serve(&cache, &["--cluster"]), 1);
    let named = other_data.display().to_string();
    assert!(message.contains("--data-dir") && message.contains(&named), "{message}");
    assert!(!data.exists(), "a new data folder");
    std::fs::rename(&other_data, &data).expect("moved back");

    // The data folder is looked for under the name of the cache.
    let renamed = cache.with_file_name("renamed.cache");
    std::fs::rename(&cache, &renamed).expect("moved");
    let message = failure(&serve(&renamed, &["--cluster"]), 1);
    assert!(message.contains(&data.display().to_string()), "{message}");
    assert!(!renamed.with_extension("data").exists(), "a new data folder");
    std::fs::rename(&renamed, &cache).expect("moved back");

    // Without --cluster it serves its own objects, and says so, also if it does not find its folder.
    for folder in [&data, &other_data] {
        let log = nodes.folder.path().join("alone.log");
        let flags = ["--data-dir", folder.to_str().expect("a path")];
        let alone = Node::start_logged(&cache, &flags, &log);
        assert_eq!(alone.client().get("/kept").expect("an answer").status, 404);
        alone.kill();
        let logged = std::fs::read_to_string(&log).expect("a log");
        assert!(logged.contains("start it with --cluster"), "{logged}");
        assert!(!logged.contains('\u{1b}'), "colour codes in a file: {logged}");
    }

    nodes.restart(0);
    assert_eq!(nodes.status(0).expect("a status")["cluster"], cluster);
    assert_eq!(nodes.get(0, "/kept", &[]).body, b"kept");
}

#[test]
fn invalid_tickets_and_commands_are_refused() {
    let mut nodes = Nodes::start(1);
    let stranger = nodes.folder.path().join("stranger.cache");
    let joining = |ticket: &str, code| {
        let message = failure(&serve(&stranger, &["--join", ticket]), code);
        drop(std::fs::remove_dir_all(stranger.with_extension("data")));
        message
    };
    let issued = json(&nodes.cli(0, &["cluster", "ticket", "--lifetime", "1s", "--json"]));
    let short = issued["ticket"].as_str().expect("a ticket");
    let text = nodes.ticket(0);
    let good: Ticket = text.parse().expect("a ticket");

    // No tickets at all: wrong usage.
    let cut = &text[..text.len() - 7];
    let mut mistyped = text.clone().into_bytes();
    mistyped[40] = if mistyped[40] == b'a' { b'b' } else { b'a' };
    let mistyped = String::from_utf8(mistyped).expect("text");
    let newer = text.replacen("swjoin1", "swjoin7", 1);
    for (wrong, word) in [
        ("nonsense", "not a join ticket"),
        ("", "not a join ticket"),
        (cut, "damaged"),
        (&mistyped, "damaged"),
        (&newer, "version"),
    ] {
        let message = joining(wrong, 2);
        assert!(message.contains(word) && message.contains("join"), "{wrong:?}: {message}");
    }

    // Tickets, but not of this cluster, not for this, or forged.
    let elsewhere = Ticket { cluster: ClusterId([7; 16]), ..good.clone() };
    let unknown = Ticket { secret: TicketSecret([7; 32]), ..good.clone() };
    let promoted = Ticket { role: JoinRole::Learner, ..good.clone() };
    let mut unreachable = good.clone();
    unreachable.members[0].addresses = vec!["127.0.0.1:9".parse().expect("an address")];
    for (forged, word) in [
        (&elsewhere, "another cluster"),
        (&unknown, "no such ticket"),
        (&promoted, "does not match"),
        (&unreachable, "cannot be reached"),
    ] {
        let message = joining(&forged.to_string(), 1);
        assert!(message.contains(word), "{word}: {message}");
    }

    // Too late, whether or not the ticket says so itself.
    nodes.wait_for("the ticket expires", |_| {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
        since.as_millis() > u128::from(issued["expires_ms"].as_u64().expect("a time"))
    });
    let message = joining(short, 1);
    assert!(message.contains("expired") && message.contains("cluster ticket"), "{message}");
    let late: Ticket = short.parse().expect("a ticket");
    let message = joining(&Ticket { expires_ms: good.expires_ms, ..late }.to_string(), 1);
    assert!(message.contains("expired") && message.contains("cluster ticket"), "{message}");

    // Commands that cannot be carried out.
    for (order, code, word) in [
        (&["add", "99"][..], 1, "no member 99"),
        (&["remove", "99"], 1, "no member 99"),
        (&["transfer", "99"], 1, "no member 99"),
        (&["remove", "1"], 1, "only voter"),
        (&["ticket", "--lifetime", "25h"], 1, "at most"),
        (&["ticket", "--lifetime", "soon"], 2, "lifetime"),
        (&["add", "one"], 2, "one"),
        (&["add"], 2, "ID"),
    ] {
        let args: Vec<_> = ["cluster"].iter().chain(order).copied().collect();
        let message = failure(&nodes.cli(0, &args), code);
        assert!(message.contains(word), "{order:?}: {message}");
    }
    let message = failure(&nodes.cli(0, &["cluster", "remove", "99", "--json"]), 1);
    let message: Value = serde_json::from_str(&message).expect("JSON");
    assert!(message["error"].is_array(), "{message}");

    // None of this has changed the cluster, and a ticket does not move a member to another cluster.
    let status = json(&nodes.cli(0, &["cluster", "status", "--json"]));
    assert_eq!(members(&status), [(1, "leader".to_owned())]);
    nodes.kill(0);
    let elsewhere = elsewhere.to_string();
    let message = failure(&serve(&nodes.cache(0), &["--join", &elsewhere]), 1);
    assert!(message.contains("belongs to"), "{message}");
    nodes.restart(0);
    assert_eq!(nodes.client(0).put("/unharmed", b"yes").expect("an answer"), 201);
}
