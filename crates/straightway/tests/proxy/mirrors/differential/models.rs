//! The former names of models, and the descriptions of own ones, at a second site.
use crate::origins::Reply;
use crate::origins::publisher::Publisher;
use crate::origins::site::Site;

#[test]
fn a_former_name_leads_to_its_model_until_that_is_removed() {
    let hub = Publisher::start();
    hub.push_model("Org/New", &[("file", b"1")]);
    hub.push_model("other", &[("file", b"1")]);
    hub.intercept(|asked| {
        let location = format!("location: {}", asked.target.replace("/old/", "/Org/New/"));
        asked.target.contains("/old/").then(|| Reply::status(307).with(location))
    });
    let file = |name: &str| format!("/huggingface/{name}/resolve/main/file");
    let first = Site::connected(&hub.routes());
    first.warm("huggingface:Org/New", &["--keep", "forever"]);
    for name in ["old", "other"] {
        assert_eq!(first.get(&file(name)).status, 200);
    }
    let at_root = format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'\n", hub.origin.url());
    let mut second = Site::offline(&at_root);
    second.run(&["import", &first.export(&["huggingface:Org/New"])]);
    second.restart();
    let api = |rest: &str| format!("/huggingface/api/models/{rest}");
    for path in [file("old"), api("old?blobs=true"), api("old/auth-check")] {
        let moved = path.replace("old", "Org/New");
        assert_eq!(second.get(&path).header("location"), Some(moved.as_str()));
        assert_eq!(second.get(&moved).status, 200);
    }
    assert_eq!(second.get(&api("old/file")).header("x-error-code"), Some("RepoNotFound"));
    for unknown in
        ["Org/New.git", "old/model", "other/file", "other/auth-check", "Org/New/auth-check/write"]
    {
        assert_eq!(second.get(&api(unknown)).status, 504, "{unknown}");
    }
    assert_eq!(second.get(&file("other")).status, 504);
    second.run(&["rm", "huggingface:Org/New"]);
    assert_eq!(second.get(&file("old")).status, 504);
}

#[test]
fn a_former_name_needs_any_readable_version_and_yields_to_a_new_repository() {
    let hub = Publisher::start();
    hub.intercept(|asked| {
        let location = format!("location: {}", asked.target.replace("/old/", "/new/"));
        asked.target.contains("/old/").then(|| Reply::status(307).with(location))
    });
    let later_hub = Publisher::start();
    later_hub.push_model("org/old", &[("file", b"3")]);
    let mut second = Site::connected(&later_hub.routes());
    let description = "/huggingface/api/models/org/old/revision/main";
    assert_eq!(second.get(description).status, 200);
    second.go_offline();
    let commits = [b"1", b"2"].map(|body| {
        let commit = hub.push_model("org/new", &[("file", body)]);
        let first = Site::connected(&hub.routes());
        first.warm("huggingface:org/new", &[]);
        assert_eq!(first.get(description).status, 200);
        second.run(&["import", &first.export(&["huggingface:org/new"])]);
        commit
    });
    let file =
        |name: &str, revision: &str| format!("/huggingface/org/{name}/resolve/{revision}/file");
    assert_eq!(second.get(&file("old", "main")).status, 504);
    second.run(&["purge", &file("new", &commits[1])]);
    assert_eq!(second.get(&file("old", &commits[0])).status, 307);
}

#[test]
fn an_own_model_is_described_by_its_card_at_both_sites() {
    let hub = Publisher::start();
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("README.md"), "---\npipeline_tag: fill-mask\n---\n").unwrap();
    let sites = [Site::connected(&hub.routes()), Site::offline(&hub.routes())];
    sites[0].run(&["import", folder.path().to_str().unwrap(), "--as", "huggingface:org/demo"]);
    sites[1].run(&["import", &sites[0].export(&["huggingface:"])]);
    for site in &sites {
        // This path is not private if the model is.
        assert_ne!(site.get("/huggingface/api/models/org/demo.git/tree/main").status, 200);
        assert_eq!(site.get("/huggingface/api/models/org/demo/auth-check").status, 200);
        assert_eq!(
            site.get("/huggingface/api/models/org/demo").json()["pipeline_tag"],
            "fill-mask"
        );
    }
}

#[test]
fn head_counts_for_main_if_it_is_stored_alone_or_recorded_later() {
    let hub = Publisher::start();
    hub.intercept(|asked| {
        let location = format!("location: {}", asked.target.replace("/HEAD", "/main"));
        asked.target.contains("/HEAD").then(|| Reply::status(307).with(location))
    });
    let second = Site::offline(&hub.routes());
    for branch in ["main", "HEAD"] {
        let commit = hub.push_model("org/demo", &[("file", branch.as_bytes())]);
        let mut first = Site::connected(&hub.routes());
        first.warm(&format!("huggingface:org/demo@{branch}"), &["--keep", "forever"]);
        second.run(&["import", &first.export(&["huggingface:"])]);
        let other = hub.push_model("org/other", &[("file", b"1")]);
        first.get(&format!("/huggingface/api/models/org/other/revision/{branch}"));
        first.go_offline();
        assert_eq!(first.get("/huggingface/api/models/org/other").json()["sha"], other);
        assert_eq!(second.get("/huggingface/api/models/org/demo").json()["sha"], commit);
    }
}

#[test]
fn in_an_outage_auth_check_succeeds_only_for_a_reader_of_the_files() {
    let hub = Publisher::start();
    hub.push_model("org/gated", &[("file", b"1")]);
    hub.intercept(|asked| {
        let is_refused = (asked.target.contains("/resolve/")
            || asked.target.ends_with("/auth-check"))
            && asked.field("authorization") != Some("Bearer hf_reader");
        is_refused.then(|| Reply::status(401).with("x-error-code: GatedRepo"))
    });
    let site = Site::connected(&hub.routes());
    let mut warm = site.command(&["warm", "huggingface:org/gated", "--keep", "forever"]);
    assert!(warm.env("HF_TOKEN", "hf_reader").output().unwrap().status.success());
    for (of_hub, expected) in [(503, [200, 503, 503]), (403, [403; 3])] {
        hub.intercept(move |_| Some(Reply::status(of_hub)));
        let statuses = [Some("Bearer hf_reader"), Some("Bearer hf_other"), None].map(|login| {
            let mut client = site.client();
            client.login = login;
            client.get("/huggingface/api/models/org/gated/auth-check").unwrap().status
        });
        assert_eq!(statuses, expected);
    }
}
