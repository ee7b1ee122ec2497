//! An S3 client whose requests go to different members, as behind a load balancer.
use straightway_testing::http::Client;
use straightway_testing::skips_long_test;

use crate::nodes::Nodes;
use crate::scripted::Reply;
use crate::scripted::public_hub::PublicHub;
use crate::scripted::publisher::Publisher;
use crate::scripted::s3::{S3Client, elements};
use crate::scripted::site::{Site, wait_until_idle};

#[test]
fn a_reader_keeps_its_commit_at_another_member() {
    let hub = Publisher::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    let url = hub.origin.url();
    let settings = format!(
        "s3 = '127.0.0.1:0'\n[[route]]\nmirror = 'huggingface'\norigin = '{url}/hub/'\nttl = '0s'\n"
    );
    std::fs::write(&file, settings).unwrap();
    let nodes = Nodes::start_with(3, &["--config", file.path().to_str().unwrap()]);
    // A stalled member may miss a pin, so one undisturbed round has to do.
    let mut round = 0;
    nodes.wait_for("only a new reader gets the new commit", |nodes| {
        round += 1;
        let model = format!("org/m{round}");
        let read = |at, key_id| {
            S3Client::signing(nodes.node(at), key_id, "any").read(&format!("{model}/a"))
        };
        hub.push_model(&model, &[("a", b"old")]);
        let first = read(0, "ann");
        hub.push_model(&model, &[("a", b"new")]);
        [first, read(1, "bob"), read(1, "ann"), read(2, "ann")] == ["old", "new", "old", "old"]
    });
}

#[test]
fn a_token_for_one_branch_works_at_each_member_of_a_private_cluster() {
    const SECRET: &str = "team-0123456789abcdef";
    let mut hub = Publisher::start();
    let commit = hub.push_model("org/m", &[("a", b"old")]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.toml");
    let token = folder.path().join("team.token");
    let open = format!("s3 = '127.0.0.1:0'\n{}", hub.routes());
    std::fs::write(&file, &open).unwrap();
    std::fs::write(&token, SECRET).unwrap();
    let nodes = Nodes::start_with(2, &["--config", file.to_str().unwrap()]);
    // Only now, because a ticket would need a token too.
    let private = format!(
        "private = ['/']\n{open}[[token]]\nfile = '{}'\npath = '/huggingface/org/m/resolve/main/'",
        token.display()
    );
    std::fs::write(&file, private).unwrap();
    for at in 0..2 {
        let mut admin = Client::connect(nodes.node(at).admin).unwrap();
        assert_eq!(admin.request("POST", "/api/config", &[], None).unwrap().status, 200);
    }
    // Whichever member owns a response, the other one has to ask it.
    for at in 0..2 {
        if at == 1 {
            // A member that the owner refuses would otherwise ask the hub.
            hub.origin.stop();
        }
        let team = S3Client::signing(nodes.node(at), "team", SECRET);
        let mut answers = Vec::new();
        nodes.wait_for("the member has a majority", |_| {
            answers = team.list("org/m/");
            answers.push(team.read("org/m/a"));
            answers.iter().all(|answer| answer != "ServiceUnavailable")
        });
        assert_eq!(answers, ["org/m/a", "old"], "at {at}");
        assert_eq!(team.read(&format!("org/m@{commit}/a")), "AccessDenied");
        assert_eq!(S3Client::anonymous(nodes.node(at)).read("org/m/a"), "AccessDenied");
        let claim = [("straightway-member", "1")];
        assert_eq!(nodes.get(at, "/huggingface/org/m/resolve/main/a", &claim).status, 401);
    }
}

#[test]
fn offline_members_list_the_same_files_with_the_date_of_their_import() {
    let hub = Publisher::start();
    hub.push_model("org/m", &[("a", b"1"), ("b", b"2"), ("c", b"3"), ("onnx/d", b"4")]);
    let connected = Site::connected(&hub.routes());
    connected.warm("huggingface:org/m", &["--exclude", "onnx/"]);
    let bundle = connected.export(&["huggingface:org/m"]);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("s3 = '127.0.0.1:0'\n{}", hub.routes())).unwrap();
    let nodes = Nodes::start_with(3, &["--offline", "--config", file.path().to_str().unwrap()]);
    nodes.wait_for("the import", |nodes| nodes.cli(0, &["import", &bundle]).status.success());
    let mut dates = Vec::new();
    for (at, key_id) in ["ann", "bob", "eve"].into_iter().enumerate() {
        let client = S3Client::signing(nodes.node(at), key_id, "any");
        nodes.wait_for("the member has a majority", |_| {
            let list = client.request("GET", "?prefix=org/m/", &[]);
            if list.status != 200 {
                return false;
            }
            assert_eq!(elements(&list, "Key"), ["org/m/a", "org/m/b", "org/m/c"], "at {at}");
            dates.extend(elements(&list, "LastModified"));
            true
        });
    }
    dates.dedup();
    assert!(dates.len() == 1 && dates[0].as_str() > "2011", "{dates:?}");
}

#[test]
fn an_offline_cluster_finds_the_stored_file_among_thousands_of_excluded_ones() {
    let hub = Publisher::start();
    let commit = hub.push_model("org/m", &[("a", b"1"), ("x/z", b"2")]);
    let list = format!("/hub/api/models/org/m/tree/{commit}?recursive=true&expand=false");
    let origin = hub.origin.url().trim_start_matches("http://").parse().unwrap();
    let mut entries = Client::connect(origin).unwrap().get(&list).unwrap().json();
    // More than a listing may look up one by one.
    let absent = (0..2500).map(|number| serde_json::json!({ "type": "file", "path": format!("x/{number}"), "size": 1, "oid": commit }));
    entries.as_array_mut().unwrap().splice(1..1, absent);
    hub.intercept(move |asked| (asked.target == list).then(|| Reply::ok(entries.to_string())));
    let file = tempfile::NamedTempFile::new().unwrap();
    let settings = format!("s3 = '127.0.0.1:0'\n{}", hub.routes());
    std::fs::write(&file, &settings).unwrap();
    let mut nodes = Nodes::start_with(3, &["--config", file.path().to_str().unwrap()]);
    let warm = ["warm", "huggingface:org/m", "--keep", "forever", "--exclude", "x/"];
    nodes.wait_for("the model is kept", |nodes| nodes.cli(0, &warm).status.success());
    let fetched = format!("/huggingface/org/m/resolve/{commit}/x/z");
    assert_eq!(nodes.get(0, &fetched, &[]).status, 200);
    assert!(nodes.cli(0, &["warm", &fetched]).status.success());
    std::fs::write(&file, format!("offline = true\n{settings}")).unwrap();
    for at in 0..3 {
        nodes.kill(at);
        nodes.restart(at);
    }
    nodes.wait_until_all_hear_each_other();
    let mut keys = Vec::new();
    nodes.wait_for("the member has a majority", |nodes| {
        keys = S3Client::anonymous(nodes.node(0)).list("org/m/");
        keys != ["ServiceUnavailable"]
    });
    assert_eq!(keys, ["org/m/a", "org/m/x/z"]);
}

#[test]
fn an_offline_list_gives_up_among_thousands_of_files_of_another_login() {
    if skips_long_test() {
        return;
    }
    let hub = PublicHub::start();
    let names: Vec<_> =
        (0..2001).map(|number| format!("{number}.bin")).chain(["README.md".to_owned()]).collect();
    let commit = hub.push("m", names.iter().map(|name| (name.clone(), "same".into())));
    hub.edit("m", |model| model.readers = Some(vec!["ann"]));
    let file = tempfile::NamedTempFile::new().unwrap();
    let settings = format!("s3 = '127.0.0.1:0'\n{}", hub.route("huggingface"));
    std::fs::write(&file, &settings).unwrap();
    let nodes = Nodes::start_with(1, &["--config", file.path().to_str().unwrap()]);
    let path = |name: &str| format!("/huggingface/org/m/resolve/{commit}/{name}");
    let list = |prefix: &str| {
        S3Client::anonymous(nodes.node(0)).request(
            "GET",
            &format!("?prefix=org/m@{commit}/{prefix}"),
            &[],
        )
    };
    for name in &names {
        assert_eq!(nodes.get(0, &path(name), &[("authorization", "Bearer ann")]).status, 200);
    }
    assert_eq!(nodes.get(0, &path("README.md"), &[]).status, 200);
    for cursor in ["", "&cursor=1000", "&cursor=2000"] {
        let page = format!(
            "/huggingface/api/models/org/m/tree/{commit}?recursive=true&expand=false{cursor}"
        );
        assert_eq!(nodes.get(0, &page, &[]).status, 200);
    }
    wait_until_idle(nodes.node(0));
    std::fs::write(&file, format!("offline = true\n{settings}")).unwrap();
    assert!(nodes.cli(0, &["reload"]).status.success());
    let all = list("");
    assert!(all.status == 503 && all.text().contains("other logins"), "{}", all.text());
    assert_eq!(elements(&list("R"), "Key").len(), 1);
}
