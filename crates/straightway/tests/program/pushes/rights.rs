//! Who may push, and what a digest opens.
use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use straightway_testing::{Node, random_bytes, wait_until};
use tempfile::TempDir;

use super::{IMAGE, registry, route};
use crate::origins::Origin;
use crate::origins::pushes::{Pipeline, digest, location, manifest_of, verdict};

/// Each token's secret is its name.
const TOKENS: &str = "
[[token]]\nfile = 'admin'\naccess = 'admin'
[[token]]\nfile = 'ci'\naccess = 'write'\npath = '/v2/acme/app/'
";
/// A token for reading is refused unless something is private.
const PRIVATE_BILLING: &str =
    "private = ['/v2/acme/billing/']\n[[token]]\nfile = 'reader'\naccess = 'read'";

struct Site {
    node: Node,
    _registry: Origin,
    folder: TempDir,
}

impl Site {
    fn start(private: &str) -> Self {
        let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let registry = registry();
        for token in ["admin", "reader", "ci"] {
            fs::write(folder.path().join(token), token).unwrap();
        }
        let settings = format!("{private}{TOKENS}{}", route(&registry, ""));
        fs::write(folder.path().join("straightway.toml"), settings).unwrap();
        Self { node: spawn(&folder), _registry: registry, folder }
    }

    /// Restarts the node with a flipped bit in `layer`.
    fn damage(&mut self, layer: &[u8]) {
        self.node.child.terminate();
        let path = self.folder.path().join("cache");
        let mut cache = fs::read(&path).unwrap();
        let offset = memchr::memmem::find(&cache, layer).unwrap();
        cache[offset] ^= 1;
        fs::write(path, cache).unwrap();
        self.node = spawn(&self.folder);
    }

    fn client(&self, name: &str, token: Option<&str>) -> Pipeline {
        Pipeline::new(&[self.node.data], name, token)
    }
}

fn spawn(folder: &TempDir) -> Node {
    let mut command = Node::command(&folder.path().join("cache"), &["--size", "64MiB"]);
    command.current_dir(folder);
    Node::spawn(command).unwrap()
}

#[test]
fn a_login_gets_the_token_back_wherever_reads_are_private() {
    for private in ["", "private = ['/v2/acme/']", "private = ['/']"] {
        let site = Site::start(private);
        let login = format!("Basic {}", STANDARD.encode("anybody:ci"));
        let answer =
            site.client(IMAGE, None).send("GET", "/v2/token", &[("authorization", &login)], b"");
        let document: Value = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(document["token"], "ci", "{private}");
        assert_eq!(site.client(IMAGE, Some("ci")).ask("GET", "/v2/").status, 200, "{private}");
    }
}

#[test]
fn a_write_needs_its_path_and_a_removal_the_right_of_rm() {
    let site = Site::start(PRIVATE_BILLING);
    let image = site.client(IMAGE, Some("ci")).push("1", b"layer");
    for (name, token, status) in
        [(IMAGE, None, 401), (IMAGE, Some("reader"), 403), ("acme/apple", Some("ci"), 403)]
    {
        let client = site.client(name, token);
        let answers = [
            client.ask("POST", "blobs/uploads/"),
            client.put_manifest("2", &manifest_of(b"layer")),
        ];
        for answer in answers {
            assert_eq!(answer.status, status, "{name} {token:?}");
            assert_eq!(
                answer.header("www-authenticate"),
                (status == 401).then_some("Basic realm=\"straightway\"")
            );
        }
    }
    let refusal = site.client(IMAGE, Some("anonymous")).ask("POST", "blobs/uploads/");
    assert!(refusal.text().contains("log in with the token"), "{}", refusal.text());
    let page = [("origin", "https://page.example")];
    assert_eq!(
        site.client(IMAGE, Some("ci")).send("POST", "blobs/uploads/", &page, b"").status,
        403
    );
    for (token, status) in [("ci", 403), ("admin", 202)] {
        assert_eq!(
            site.client(IMAGE, Some(token)).ask("DELETE", &format!("manifests/{image}")).status,
            status
        );
    }
}

#[test]
fn a_blob_is_only_for_writers_until_a_manifest_lists_it() {
    let site = Site::start(PRIVATE_BILLING);
    let path = format!("blobs/{}", digest(b"layer"));
    let statuses =
        |token| ["GET", "HEAD"].map(|method| site.client(IMAGE, token).ask(method, &path).status);
    assert_eq!([None, Some("ci")].map(statuses), [[404; 2]; 2]);
    site.client(IMAGE, Some("ci")).upload_as(&digest(b"layer"), b"layer");
    let clients = [None, Some("anonymous"), Some("reader"), Some("ci")];
    assert_eq!(clients.map(statuses), [[401; 2], [404; 2], [404; 2], [200; 2]]);
    site.client(IMAGE, Some("ci")).push("1", b"layer");
    assert_eq!(statuses(None), [200; 2]);
}

#[test]
fn a_digest_opens_no_blob_that_its_client_may_not_download() {
    let site = Site::start(PRIVATE_BILLING);
    site.client("acme/billing", Some("admin")).push("1", b"private");
    site.client("acme/base", Some("admin")).push("1", b"public");
    site.client("acme/base", Some("admin")).upload_as(&digest(b"unlisted"), b"unlisted");
    let client = site.client(IMAGE, Some("ci"));
    client.push("1", b"layer");
    let mount = |blob: &[u8], source| {
        client.ask("POST", &format!("blobs/uploads/?mount={}&from={source}", digest(blob)))
    };
    for (blob, source) in [(&b"private"[..], "acme/billing"), (b"unlisted", "acme/base")] {
        location(&mount(blob, source), 202);
        assert_eq!(client.upload_as(&digest(blob), &vec![0; blob.len()]).status, 400);
        assert_eq!(client.ask("HEAD", &format!("blobs/{}", digest(blob))).status, 404);
        assert_eq!(
            verdict(&client.put_manifest("2", &manifest_of(blob))).1,
            "MANIFEST_BLOB_UNKNOWN"
        );
    }
    location(&mount(b"public", "acme/base"), 201);
    location(&client.put_manifest("2", &manifest_of(b"public")), 201);
}

#[test]
fn only_writers_miss_a_manifest_that_has_lost_a_layer_until_they_push_it_again() {
    let mut site = Site::start("");
    let layer = random_bytes(1, 1000);
    let image = site.client(IMAGE, Some("ci")).push("1", &layer);
    site.client(IMAGE, Some("ci")).push("2", b"other");
    site.damage(&layer);
    let head = |token, reference: &str| {
        site.client(IMAGE, token).ask("HEAD", &format!("manifests/{reference}"))
    };
    let statuses =
        |reference| [None, Some("anonymous"), Some("ci")].map(|it| head(it, reference).status);
    assert_eq!(statuses("1"), [200; 3]);
    assert!(site.client(IMAGE, None).pull("1").is_err());
    wait_until("the loss is known", || head(Some("ci"), "1").status == 404);
    assert_eq!(["1", &image, "2"].map(statuses), [[401, 200, 404], [401, 200, 404], [200; 3]]);
    assert!(head(None, "1").header("www-authenticate").unwrap().contains("/v2/token"));
    let runtime = [("user-agent", "containerd/v2.1.0")];
    assert_eq!(
        site.client(IMAGE, Some("ci")).send("HEAD", "manifests/1", &runtime, b"").status,
        200
    );
    site.client(IMAGE, Some("ci")).push("1", &layer);
    assert_eq!(statuses("1"), [200; 3]);
    assert_eq!(site.client(IMAGE, None).pull("1"), Ok(layer));
}
