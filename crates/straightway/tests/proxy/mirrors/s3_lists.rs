//! What the lists of the S3 listener show, what they cost, and the dates in them.
use serde_json::json;

use super::node::ALWAYS_ASKS;
use super::s3::settings;
use crate::origins::Reply;
use crate::origins::publisher::Publisher;
use crate::origins::s3::{S3Client, elements};
use crate::origins::site::{Site, wait_until_idle};

const FILES: [(&str, &[u8]); 5] =
    [("a", b"1"), ("onnx/b", b"2"), ("onnx/c", b"3"), ("p/d e", b"4"), ("z", b"5")];

fn hub() -> Publisher {
    let hub = Publisher::start();
    hub.push_model("org/m", &FILES);
    hub
}

#[test]
fn excluded_files_and_their_folders_are_left_out_only_offline() {
    let hub = hub();
    let connected = Site::connected(&(settings(&hub) + ALWAYS_ASKS));
    connected.warm("huggingface:org/m", &["--keep", "forever", "--exclude", "onnx/"]);
    assert_eq!(S3Client::anonymous(&connected.node).list("org/m/").len(), FILES.len());
    let offline = Site::offline(&settings(&hub));
    offline.run(&["import", &connected.export(&["huggingface:org/m"])]);
    hub.intercept(|_| Some(Reply::status(503)));
    assert_eq!(S3Client::anonymous(&connected.node).list("org/m/").len(), FILES.len());
    let client = S3Client::anonymous(&offline.node);
    assert_eq!(client.list("org/m/"), ["org/m/a", "org/m/p/d e", "org/m/z"]);
    assert_eq!(client.list("org/m/&delimiter=/"), ["org/m/a", "org/m/z", "org/m/p/"]);
    assert_eq!(client.list("org/m/&max-keys=1&start-after=org/m/a"), ["org/m/p/d e"]);
    assert!(client.list("org/m/onnx/").is_empty());
}

#[test]
fn an_offline_list_has_only_files_with_a_body_but_an_outage_hides_no_missing_file() {
    let hub = hub();
    hub.push_model("org/listed", &FILES);
    let mut site = Site::connected(&(settings(&hub) + ALWAYS_ASKS));
    let client = S3Client::anonymous(&site.node);
    assert_eq!(client.list("org/listed/").len(), FILES.len());
    assert_eq!(client.read("org/m/a"), "1");
    assert_eq!(site.get("/huggingface/org/m/resolve/main/p/d%20e").status, 200);
    assert_eq!(client.request("HEAD", "org/m/z", &[]).status, 200);
    wait_until_idle(&site.node);
    hub.intercept(|_| Some(Reply::status(503)));
    assert_eq!(client.list("org/m/").len(), FILES.len());
    site.go_offline();
    let client = S3Client::anonymous(&site.node);
    assert_eq!(client.list("org/m/"), ["org/m/a", "org/m/p/d e"]);
    for prefix in ["org/listed/", "org/listed/onnx/", "org/m/onnx/"] {
        assert_eq!(client.list(prefix), ["ServiceUnavailable"], "{prefix}");
    }
    assert!(client.list("org/m/none/").is_empty());
}

#[test]
fn a_folder_of_a_long_list_is_read_by_itself() {
    let hub = Publisher::start();
    let commit = hub.push_model("org/m", &FILES);
    let description = json!({ "padding": " ".repeat(5 << 20), "sha": commit }).to_string();
    hub.intercept(move |asked| {
        if asked.target.ends_with("/revision/main") {
            return Some(Reply::ok(description.clone()));
        }
        let entry = |kind: &str, path: &str| json!({ "type": kind, "path": path, "oid": commit });
        let entries = match asked.target.split_once(&commit)?.1.strip_suffix("&expand=false")? {
            "?recursive=true" => return None,
            "?recursive=false" => vec![
                entry("directory", "onnx"),
                entry("directory", "p"),
                entry("file", "a"),
                entry("file", "z"),
            ],
            "/onnx?recursive=true" => vec![entry("file", "onnx/b"), entry("file", "onnx/c")],
            _ => return Some(Reply::status(404).with("x-error-code: EntryNotFound")),
        };
        Some(Reply::ok(json!(entries).to_string()))
    });
    let site = Site::connected(&settings(&hub));
    let client = S3Client::anonymous(&site.node);
    for (prefix, expected) in [
        ("onnx/", "onnx/b onnx/c"),
        ("on", "onnx/b onnx/c"),
        ("on&start-after=org/m/onnx/b", "onnx/c"),
        ("&delimiter=/", "a z onnx/ p/"),
        ("&delimiter=/&start-after=org/m/onnx/&max-keys=1", "p/"),
        ("none/", ""),
    ] {
        assert_eq!(
            client.list(&format!("org/m/{prefix}")).join(" ").replace("org/m/", ""),
            expected,
            "{prefix}"
        );
    }
    assert_eq!(hub.origin.count(|asked| asked.target.contains("cursor")), 0);
}

#[test]
fn the_date_advances_whenever_the_branch_leads_to_another_version() {
    let site = Site::offline(&settings(&hub()));
    let folder = tempfile::tempdir().unwrap();
    let import = |text: &str| {
        std::fs::write(folder.path().join("README.md"), text).unwrap();
        site.run(&["import", folder.path().to_str().unwrap(), "--as", "huggingface:Org/Own"]);
    };
    // Each key ID has its own pin.
    let current = |key_id| {
        let client = S3Client::signing(&site.node, key_id, "any");
        let listed =
            elements(&client.request("GET", "?prefix=Org/Own/", &[]), "LastModified").concat();
        let head = client.request("HEAD", "Org/Own/README.md", &[]);
        assert!(head.header("last-modified").unwrap().contains(&listed[11..19]), "{listed}");
        (listed, head.header("x-repo-commit").unwrap().to_owned())
    };
    import("one");
    let first = current("a");
    import("two");
    let second = current("b");
    import("two");
    assert_eq!(current("c"), second, "the same version is not copied again");
    import("one");
    let set_back = current("d");
    site.run(&["rm", &format!("huggingface:org/own@{}", first.1)]);
    import("two");
    let dates = [first.0, second.0, set_back.0, current("e").0];
    assert!(dates.is_sorted_by(|earlier, later| earlier < later), "{dates:?}");
}

#[test]
fn a_model_that_may_be_private_is_never_listed_as_empty() {
    let hub = hub();
    let site = Site::connected(&settings(&hub));
    let client = S3Client::anonymous(&site.node);
    for (message, code, partly_named) in [
        ("Invalid username or password.", "NoSuchKey", ""),
        ("Invalid credentials in Authorization header", "AccessDenied", "AccessDenied"),
    ] {
        hub.intercept(move |_| {
            Some(Reply::status(401).with(format!("x-error-message: {message}")))
        });
        assert_eq!(client.read("org/typo/a"), code);
        assert_eq!(client.list("org/typo/"), [code]);
        assert_eq!(client.list(&format!("org/typo@{}/", "1".repeat(40))), [code]);
        assert_eq!(client.list("org/ty").concat(), partly_named);
    }
}

#[test]
fn a_page_that_the_hub_lacks_does_not_end_the_list() {
    for (page, code) in [("cursor=1", "ServiceUnavailable"), ("/tree/", "NoSuchKey")] {
        let hub = hub();
        hub.intercept(move |asked| {
            asked
                .target
                .contains(page)
                .then(|| Reply::status(404).with("x-error-code: EntryNotFound"))
        });
        let site = Site::connected(&settings(&hub));
        assert_eq!(S3Client::anonymous(&site.node).list("org/m/"), [code]);
    }
}

#[test]
fn a_lost_kept_file_fails_an_offline_list() {
    let hub = Publisher::start();
    hub.push_model("org/m", &[("a", &[1; 100]), ("b", b"the lost content")]);
    let mut site = Site::connected(&settings(&hub));
    site.warm("huggingface:org/m", &["--keep", "forever"]);
    site.go_offline();
    site.restart_with_cache(|file| {
        for place in memchr::memmem::find_iter(file, "the lost content").collect::<Vec<_>>() {
            file[place] ^= 1;
        }
    });
    assert!(!site.try_run(&["verify", "huggingface:org/m"]).status.success());
    let client = S3Client::anonymous(&site.node);
    assert_eq!(client.list("org/m/a"), ["org/m/a"]);
    assert_eq!(client.list("org/m/"), ["ServiceUnavailable"]);
}

fn date_of(site: &Site, key_id: &'static str, folder: &str) -> String {
    let list = S3Client::signing(&site.node, key_id, "any").request(
        "GET",
        &format!("?prefix={folder}/"),
        &[],
    );
    assert_eq!(list.status, 200, "{}", list.text());
    elements(&list, "LastModified").remove(0)
}

#[test]
fn a_former_name_has_the_date_of_the_present_one() {
    let hub = Publisher::start();
    let commit = hub.push_model("org/m", &FILES);
    hub.intercept(|asked| {
        let location = format!("location: {}", asked.target.replace("org/old", "org/m"));
        asked.target.contains("org/old").then(|| Reply::status(307).with(location))
    });
    let connected = Site::connected(&settings(&hub));
    connected.warm("huggingface:org/old", &["--keep", "forever"]);
    let site = Site::offline(&settings(&hub));
    site.run(&["import", &connected.export(&["--kept"])]);
    for folder in ["org/old", &format!("org/old@{commit}")] {
        assert_eq!(date_of(&site, "a", folder), date_of(&site, "a", "org/m"), "{folder}");
    }
}

#[test]
fn head_has_the_date_of_the_default_branch() {
    let site = Site::offline(&settings(&hub()));
    let folder = tempfile::tempdir().unwrap();
    for (key_id, text) in [("a", "one"), ("b", "two"), ("c", "one")] {
        std::fs::write(folder.path().join("README.md"), text).unwrap();
        site.run(&["import", folder.path().to_str().unwrap(), "--as", "huggingface:org/own"]);
        assert_eq!(date_of(&site, key_id, "org/own@HEAD"), date_of(&site, key_id, "org/own"));
    }
}

#[test]
fn a_rollback_reaches_new_readers_with_a_later_date_and_warns_of_pinned_ones() {
    let site = Site::offline(&settings(&hub()));
    let folder = tempfile::tempdir().unwrap();
    let current = |key_id| {
        let client = S3Client::signing(&site.node, key_id, "any");
        let date =
            elements(&client.request("GET", "?prefix=org/own/", &[]), "LastModified").concat();
        let head = client.request("HEAD", "org/own/README.md", &[]);
        (date, head.header("x-repo-commit").unwrap().to_owned())
    };
    let [good, bad] = ["one", "two"].map(|text| {
        std::fs::write(folder.path().join("README.md"), text).unwrap();
        site.run(&[
            "import",
            folder.path().to_str().unwrap(),
            "--as",
            "huggingface:org/own",
            "--keep",
            "1d",
        ]);
        current(text)
    });
    let report = site.run(&["tag", "--json", &format!("huggingface:org/own@{}", good.1), "main"]);
    let (date, commit) = current("new");
    assert!(commit == good.1 && date > bad.0, "{date} {commit}");
    assert_eq!(current("two"), bad);
    assert!(report.contains(&format!("the folder org/own@{commit}/")), "{report}");
}
