//! The purge of a name covers the fetches that are running for it, although the caches have no key of theirs yet.
use std::time::Duration;

use serde_json::json;

use crate::scenario::setting::Setting;
use crate::scenario::{Activation, Setup};
use crate::site::Site;
use crate::world::catalog::MANIFEST_TYPE;
use crate::world::service::{Document, HeldPart, NPM_PATH, PYTHON_PATH};
use crate::world::time::Task;
use crate::{ONE_TEST, offline_site};

/// Long enough for a request to reach the service through any member.
const REQUEST_TIME: Duration = Duration::from_millis(100);

/// A name, and the paths that belong to it below its mirror.
struct Case {
    name: &'static str,
    node_root: &'static str,
    service_root: &'static str,
    /// The media type of all but archives.
    media_type: &'static str,
    /// The name matches the first of these.
    stored: &'static [&'static str],
    /// The service has this only after the change.
    added: &'static str,
    /// The service has other bytes for this after the change.
    changed: &'static str,
    /// This may change too, but the name does not select it.
    spared: &'static str,
}

const CASES: [Case; 5] = [
    Case {
        name: "npm:@shop/tool",
        node_root: "/npm",
        service_root: NPM_PATH,
        media_type: "application/json",
        stored: &["/@shop/tool/-/tool-1.0.0.tgz"],
        added: "/@shop/tool/-/tool-2.0.0.tgz",
        changed: "/@shop%2ftool",
        spared: "/@shop%2ftools",
    },
    Case {
        name: "pypi:Shop_Tool",
        node_root: "/pypi",
        service_root: PYTHON_PATH,
        media_type: "application/vnd.pypi.simple.v1+json",
        stored: &["/simple/shop-tool/shop_tool-1.0.tar.gz"],
        added: "/simple/shop-tool/shop_tool-2.0.tar.gz",
        changed: "/simple/shop-tool/",
        spared: "/simple/shop-tools/",
    },
    Case {
        name: "huggingface:shop/TOOL",
        node_root: "/huggingface",
        service_root: "",
        media_type: "application/json",
        stored: &["/api/models/Shop/Tool/refs"],
        added: "/api/models/Shop/Tool/revision/v2",
        changed: "/api/models/Shop/Tool",
        spared: "/api/models/Shop/Tools",
    },
    Case {
        name: "docker:tool",
        node_root: "",
        service_root: "",
        media_type: MANIFEST_TYPE,
        stored: &["/v2/library/tool/manifests/v1"],
        added: "/v2/library/tool/manifests/v2",
        changed: "/v2/library/tool/tags/list",
        spared: "/v2/library/tools/manifests/v1",
    },
    Case {
        name: "pypi:tool==1.0",
        node_root: "/pypi",
        service_root: PYTHON_PATH,
        media_type: "application/json",
        // The last version would take all of the package with it.
        stored: &["/simple/tool/tool-1.0.tar.gz", "/simple/tool/tool-1.0.1.tar.gz"],
        added: "/simple/tool/tool-1.0-py3-none-any.whl",
        changed: "/pypi/tool/1.0/json",
        spared: "/pypi/tool/1.0.1/json",
    },
];

#[test]
fn no_client_gets_an_answer_from_before_the_soft_purge_of_its_name() {
    overtake_fetches(true);
}

#[test]
fn no_client_gets_an_answer_from_before_the_removal_of_its_name() {
    overtake_fetches(false);
}

fn overtake_fetches(is_soft: bool) {
    let _alone = ONE_TEST.lock();
    let mut wrong_answers = Vec::new();
    for members in [1, 3] {
        for case in &CASES {
            let site = connected_site(members);
            let mut expect = |paths: &[&str], word: &str| {
                for (path, download) in case.begin_downloads(&site, paths) {
                    let answer = site.finish(download).expect("an end");
                    if !answer.as_ref().is_ok_and(|text| text.contains(word)) {
                        wrong_answers.push(format!("{members} members, {path}: {answer:?}"));
                    }
                }
            };
            case.publish(&site, &[case.stored, &[case.changed, case.spared]].concat(), "old");
            expect(&[case.stored, &[case.spared]].concat(), "old");
            site.timeline.pass(REQUEST_TIME);
            let paths = [case.added, case.changed];
            site.service.state().held_part = Some(HeldPart::Head);
            let early_downloads = case.begin_downloads(&site, &paths);
            site.timeline.pass(REQUEST_TIME);
            site.service.state().held_part = None;

            case.publish(&site, &[case.added, case.changed, case.spared], "new");
            let purging = site.machines[0].spawn(|node| async move {
                if is_soft {
                    node.purge_name_softly(case.name).await
                } else {
                    node.remove(case.name).await
                }
            });
            site.finish(purging).expect("an end").expect(case.name);
            // A later client's answer would replace the early one, so only one path has such a client.
            let late_downloads = case.begin_downloads(&site, &[case.added]);
            site.timeline.pass(REQUEST_TIME);
            site.service.state().end_delay();
            for (_, download) in early_downloads {
                drop(site.finish(download).expect("an end"));
            }
            site.timeline.pass(REQUEST_TIME);
            expect(&paths, "new");
            expect(&[case.spared], "old");
            for (path, download) in late_downloads {
                if let Err(status) = site.finish(download).expect("an end") {
                    wrong_answers.push(format!("{members} members, {path} at once: {status}"));
                }
            }
        }
    }
    assert!(wrong_answers.is_empty(), "{wrong_answers:#?}");
}

fn connected_site(members: usize) -> Site {
    let mut site =
        Site::start(Setup { is_offline: false, ..offline_site(members) }).expect("a site");
    site.edits.extend([Setting::PythonMirror, Setting::NotFoundTtl]);
    site.activate(Activation::Reload).expect("a reload");
    site
}

impl Case {
    fn publish(&self, site: &Site, paths: &[&str], word: &str) {
        for path in paths {
            let media_type = if path.ends_with("gz") || path.ends_with("whl") {
                "application/octet-stream"
            } else {
                self.media_type
            };
            let document =
                Document { media_type, bytes: json!({ "word": word }).to_string().into() };
            let path = format!("{}{}", self.service_root, path.replace("%2f", "/"));
            site.service.state().documents.insert(path, document);
        }
    }

    /// Asks each member for each of the `paths`.
    fn begin_downloads(
        &self,
        site: &Site,
        paths: &[&str],
    ) -> Vec<(String, Task<Result<String, u16>>)> {
        let mut downloads = Vec::new();
        for machine in &site.machines {
            for path in paths.iter().map(|path| format!("{}{path}", self.node_root)) {
                let url = path.clone();
                let download = machine.spawn(|node| async move {
                    Ok(String::from_utf8_lossy(&node.download_at(&url).await?).into_owned())
                });
                downloads.push((path, download));
            }
        }
        downloads
    }
}
