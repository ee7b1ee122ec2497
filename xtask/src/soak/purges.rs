//! Changes the site's files and purges them, in every way that a node offers.
use std::time::{Duration, Instant};

use serde_json::json;
use straightway_testing::Random;
use straightway_testing::http::Client;

use super::deployment::Deployment;
use super::report::Report;
use super::site::File;

/// A member that finds no majority answers a `POST` after this time, and purges later (docs/reference/cluster.md, "Origins").
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn run(deployment: &Deployment, report: &Report, mut random: Random) {
    while report.pause_about(400, &mut random) {
        let file = deployment.site.pick(&mut random);
        let node = deployment.pick(&mut random);
        let url = |path: &str| deployment.hub.url(path).unwrap_or(deployment.origin.url() + path);
        let purge = |what: serde_json::Value| (node.admin, "POST", "/api/purge", what.to_string());
        let is_file = |other: &File| other.path == file.path;
        let (request, covers): (_, &dyn Fn(&File) -> bool) = match random.below(1000) {
            0..250 => {
                file.change();
                continue;
            }
            // A mirror has no tags, and keys of its own for one URL.
            250..970 | 985..999 if file.is_model() => {
                ((node.data, "PURGE", file.path.as_str(), String::new()), &is_file)
            }
            250..480 => (purge(json!({ "key": url(&file.path) })), &is_file),
            480..710 => ((node.data, "PURGE", file.path.as_str(), String::new()), &is_file),
            710..970 => ((node.data, "POST", file.path.as_str(), String::new()), &is_file),
            970..985 => (purge(json!({ "prefix": url(&file.folder) })), &|other| {
                other.folder == file.folder
            }),
            985..999 => (purge(json!({ "tag": file.tag })), &|other| {
                other.tag == file.tag && !other.is_model()
            }),
            _ => (purge(json!({ "all": true })), &|_| true),
        };
        let covered = deployment.site.files.iter().filter(|other| covers(other));
        let changes: Vec<(&File, u32)> = covered.map(|other| (&**other, other.change())).collect();

        let (to, method, path, body) = request;
        let began = Instant::now();
        let _ends_keeps = body.contains("\"all\"").then(|| deployment.kept.during_purge_of_all());
        let result = Client::connect(to)
            .and_then(|mut client| client.request(method, path, &[], Some(body.as_bytes())));
        let what = format!("{method} {path} {body} to {}", node.name);
        let is_answered = deployment.accept(result, &[200], began, what, report).is_some();
        let is_unsafe_method = method == "POST" && to == node.data;
        let may_lag =
            is_unsafe_method && deployment.is_cluster() && began.elapsed() >= REMOVAL_TIMEOUT;
        if is_answered && !may_lag {
            report.count("purges");
            for (file, version) in changes {
                file.note_purge(version);
            }
        }
    }
}
