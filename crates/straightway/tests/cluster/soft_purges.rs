//! A soft purge holds on each member, also on one that was down, and leaves the cluster's own objects alone.
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::nodes::{Nodes, Setup, insist};
use crate::scripted::{Origin, Reply};

/// Three members with a route `/r/`, and an own object with the same tag as the responses.
struct Scene {
    nodes: Nodes,
    origin: Origin,
    /// The origin names it in each response and confirmation. 0: it fails.
    version: Arc<AtomicUsize>,
    _folder: tempfile::TempDir,
}

impl Scene {
    fn start(setups: Vec<Setup>) -> Self {
        let origin = Origin::start();
        let version = Arc::new(AtomicUsize::new(1));
        let current = version.clone();
        origin.otherwise(move |asked| {
            let version = current.load(Ordering::SeqCst);
            let reply = match asked.field("if-none-match") {
                _ if version == 0 => return Reply::status(503),
                Some(_) => Reply::status(304),
                None => Reply::ok("body"),
            };
            let reply = reply.with("cache-control: max-age=600").with("etag: \"1\"");
            reply.with("cache-tag: t").with(format!("x-version: {version}"))
        });
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("node.toml");
        let route = format!("[[route]]\npath = \"/r/\"\norigin = \"{}\"\n", origin.url());
        std::fs::write(&config, route).unwrap();
        let nodes = Nodes::start_as(3, &["--config", config.to_str().unwrap()], setups);
        insist("a PUT", || {
            let put = nodes.client(0).request("PUT", "/own", &[("cache-tag", "t")], Some(b"own"));
            put.map(|answer| answer.status)
        });
        let scene = Self { nodes, origin, version, _folder: folder };
        scene.wait_for_copies();
        scene
    }

    fn wait_for_copies(&self) {
        for at in self.nodes.running() {
            self.nodes.wait_for("a copy on this member", |nodes| {
                let answer = nodes.get(at, "/r/a", &[]);
                let mut lines = answer.headers.iter().rev();
                let field = lines.find(|(name, _)| name.eq_ignore_ascii_case("cache-status"));
                field.is_some_and(|(_, status)| status.starts_with("straightway; hit"))
            });
        }
    }

    fn downloads(&self) -> usize {
        self.origin.count(|asked| asked.target == "/r/a" && asked.field("if-none-match").is_none())
    }

    /// Gives the origin this version, and purges by way of a member.
    fn purge(&self, at: usize, version: usize, what: &str) {
        self.version.store(version, Ordering::SeqCst);
        let what = format!("{{{what}, \"soft\": true}}");
        insist("a soft purge", || self.nodes.purge(at, &what).map(|(status, _)| status));
    }

    #[track_caller]
    fn check(&self, members: &[usize], version: &str) {
        for at in members {
            let answer = self.nodes.get(*at, "/r/a", &[]);
            assert_eq!((answer.status, answer.header("x-version")), (200, Some(version)), "{at}");
            assert_eq!(self.nodes.get(*at, "/own", &[]).body, b"own");
        }
    }
}

#[test]
fn each_member_revalidates_its_copy() {
    let mut scene = Scene::start(Vec::new());
    // Without a copy, a member that misses the owner's heartbeats fetches the body itself.
    let downloads = scene.downloads();
    // This member has proposed nothing before.
    scene.purge(2, 2, r#""tag": "t""#);
    scene.check(&[0, 1, 2], "2");
    scene.wait_for_copies();

    // A copy that was confirmed by the owner's stale response does not become fresh.
    scene.purge(1, 0, r#""all": true"#);
    scene.check(&[0, 1, 2], "2");
    scene.version.store(3, Ordering::SeqCst);
    scene.check(&[2, 1, 0], "3");
    assert_eq!(scene.downloads(), downloads);

    scene.wait_for_copies();
    let down = if scene.nodes.wait_for_leader() == 1 { 2 } else { 1 };
    // A stop keeps the member's copy, which a crash might lose.
    scene.nodes.signal(down, "TERM");
    scene.nodes.nodes[down].take().unwrap().child.wait().unwrap();
    scene.purge(0, 4, &format!(r#""key": "{}/r/a""#, scene.origin.url()));
    scene.nodes.restart(down);
    scene.nodes.wait_for("it is ready", |nodes| nodes.ready(down) == Some(200));
    scene.check(&[down, 0, 1, 2], "4");
}
