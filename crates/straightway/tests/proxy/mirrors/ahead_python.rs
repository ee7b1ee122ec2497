//! The node fetches ahead of pip and uv, from an index that has its files on another host.
use std::ops::Range;

use serde_json::json;

use super::costs::LONG_TTL;
use super::node::Mirror;
use crate::origins::{Origin, Reply};

/// `p00` needs `p01` to `p09`, and each further project is needed by the one whose number is lower by nine.
const PROJECTS: usize = 28;
const PIP: &str = r#"user-agent: pip/25.0 {"python":"3.12.1"}"#;
const UV: &str = r#"user-agent: uv/0.14.0 {"python":"3.12.1"}"#;

struct Site {
    index: Origin,
    files: Origin,
    mirror: Mirror,
}

fn wheel(number: usize) -> String {
    format!("p{number:02}-1-py3-none-any.whl")
}

fn number_in(target: &str) -> usize {
    target.rsplit_once("/p").unwrap().1[..2].parse().unwrap()
}

impl Site {
    fn start() -> Self {
        let files = Origin::answering(|asked| {
            let number = number_in(&asked.target);
            let needed = (1..PROJECTS).filter(|other| other.saturating_sub(9) == number);
            let lines: Vec<_> =
                needed.map(|other| format!("Requires-Dist: P{other:02}>=1")).collect();
            Reply::ok(lines.join("\n") + "\nRequires-Dist: p99; extra == 'test'\n")
        });
        let files_url = files.url();
        let index = Origin::answering(move |asked| {
            if asked.field("if-none-match").is_some() {
                return Reply::status(304);
            }
            let url = format!("{files_url}/{}", wheel(number_in(&asked.target)));
            Reply::ok(
                json!({ "files": [{ "url": url, "size": 100, "core-metadata": true }] })
                    .to_string(),
            )
            .with("content-type: application/vnd.pypi.simple.v1+json")
            .with("etag: \"1\"")
        });
        let route = format!(
            "[[route]]\nmirror = 'pypi'\norigin = '{}/+simple/'\nallow_hosts = ['{}']\n{LONG_TTL}",
            index.url(),
            files.url()
        );
        let mirror = Mirror::start(&route, &["--size", "128MiB"]);
        Self { index, files, mirror }
    }

    /// Returns the link to a project's wheel.
    fn page(&self, number: usize, user_agent: &str) -> String {
        let fields = [user_agent, "accept: application/vnd.pypi.simple.v1+json"];
        let page = self.mirror.get(&format!("/pypi/simple/p{number:02}/"), &fields).json();
        page["files"][0]["url"].as_str().unwrap().to_owned()
    }

    fn resolve(&self, numbers: Range<usize>, user_agent: &str) -> Vec<String> {
        let resolve = |number| {
            let link = self.page(number, user_agent);
            self.mirror.text(&format!("{link}.metadata"), &[user_agent]);
            link
        };
        numbers.map(resolve).collect()
    }

    fn download(&self, links: &[String], user_agent: &str) {
        for link in links {
            self.mirror.text(link, &[user_agent]);
        }
    }

    /// The requests for pages, metadata and wheels.
    fn requests(&self) -> [usize; 3] {
        let files = |end| self.files.count(|asked| asked.target.ends_with(end));
        [self.index.count(|_| true), files(".metadata"), files(".whl")]
    }
}

#[test]
fn dependencies_are_fetched_ahead_and_wheels_only_once_pip_takes_some() {
    for (user_agent, wheels) in [(PIP, PROJECTS), (UV, 8)] {
        let site = Site::start();
        let mut links = site.resolve(0..4, user_agent);
        assert_eq!(site.requests(), [4, 4, 0]);
        links.extend(site.resolve(4..10, user_agent));
        assert_eq!(site.requests(), [PROJECTS, PROJECTS, 0]);
        links.extend(site.resolve(10..PROJECTS, user_agent));
        site.download(&links[..7], user_agent);
        assert_eq!(site.requests(), [PROJECTS, PROJECTS, 7]);
        site.download(&links[7..8], user_agent);
        assert_eq!(site.requests(), [PROJECTS, PROJECTS, wheels]);
        site.download(&links, user_agent);
        assert_eq!(site.requests(), [PROJECTS; 3]);
    }
}

#[test]
fn stale_pages_are_revalidated_ahead_along_the_stored_metadata() {
    let mut site = Site::start();
    site.resolve(0..PROJECTS, PIP);
    site.mirror.restart();
    site.mirror.expire(&site.index.url());
    for number in 0..9 {
        site.page(number, PIP);
    }
    assert_eq!(site.requests(), [2 * PROJECTS, PROJECTS, 0]);
    assert_eq!(site.index.count(|asked| asked.field("if-none-match").is_some()), PROJECTS);
}

#[test]
fn a_client_that_only_reads_pages_causes_no_request() {
    let site = Site::start();
    for number in 0..PROJECTS {
        site.page(number, PIP);
    }
    assert_eq!(site.requests(), [PROJECTS, 0, 0]);
}
