//! A link maps to the same path whether or not an earlier link has told the node its folder.
use serde_json::{Value, json};
use straightway_testing::Random;
use straightway_testing::origin::{Origin, Reply};

use super::node::Mirror;

const FOLDERS: &[&str] = &[
    "a/",
    "base/",
    "base/in/",
    "packages/",
    "simple/",
    "@s/a/-/",
    "-/",
    "/",
    "./",
    "../",
    "%2e%2e/",
    "a b/",
    "a:",
];
const NAMES: &[&str] = &[
    "a-1.whl",
    "a-1.0.0.tgz",
    "A+b,c_d-1.zip",
    "a%2B-1.whl",
    "é-1.whl",
    "a.whl",
    "a.html",
    "a.txt",
    "a",
    "..",
    "",
];
const ENDS: &[&str] = &["", "", "", "#sha256=0", "#/../?", "?a=/b", " "];

#[test]
fn a_link_maps_alike_after_any_first_link() {
    let [origin, listed, unlisted] = [(); 3].map(|()| Origin::start());
    let servers = [&origin, &listed, &unlisted].map(|server| format!("{}/", server.url()));
    let starts: Vec<_> = servers
        .iter()
        .map(String::as_str)
        .chain(["", "/", "../../", &servers[1]["http:".len()..]])
        .collect();
    let mut random = Random::new(1);
    for (kind, base) in [("pypi", ""), ("pypi", "/base/in"), ("npm", ""), ("npm", "/base/in")] {
        let root = format!("{}{base}", origin.url());
        let route = format!(
            "[[route]]\nmirror = {kind:?}\norigin = {root:?}\nallow_hosts = [{:?}]\n",
            listed.url()
        );
        let mirror = Mirror::start(&route, &["--size", "64MiB"]);
        let mut pages = 0..;
        let mut mapped = |links: &[String]| {
            let number = pages.next().unwrap();
            let (member, page) = match kind {
                "pypi" => ("url", format!("/simple/p{number}/")),
                _ => ("tarball", format!("/p{number}")),
            };
            let files: Vec<_> = links.iter().map(|link| json!({ member: link })).collect();
            let reply = Reply::ok(json!({ "files": files }).to_string());
            origin
                .answers(&format!("{base}{page}"), [reply.with("content-type: application/json")]);
            let answer = mirror.try_get(&format!("/{kind}{page}"), &[]).unwrap();
            let text =
                String::from_utf8(answer.body).unwrap().replace(&format!("/p{number}"), "/p");
            serde_json::from_str::<Value>(&text).unwrap()["files"].as_array().unwrap().clone()
        };
        for start in &starts {
            for folder in ["", "a/-/", "base/", "base/in/a/-/"] {
                // A first link with a query has no folder, so all links of that page are parsed in full.
                let mut links = vec![format!("{root}/a?b"), format!("{start}{folder}a-1.0.0.tgz")];
                for _ in 0..100 {
                    let mut parts = vec![*start, random.one_of(&["", folder])];
                    parts.extend((0..random.below(3)).map(|_| random.one_of(FOLDERS)));
                    parts.extend([random.one_of(NAMES), random.one_of(ENDS)]);
                    links.push(parts.concat());
                }
                let parsed = mapped(&links);
                assert!(parsed[0].to_string().contains(&format!("/{kind}/a?b")), "{}", parsed[0]);
                for (index, path) in mapped(&links[1..]).iter().enumerate() {
                    assert_eq!(
                        *path,
                        parsed[index + 1],
                        "{kind} at {root}: {} after {}",
                        links[index + 1],
                        links[1]
                    );
                }
            }
        }
    }
}
