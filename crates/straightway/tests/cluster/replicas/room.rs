//! Members that have no room for all replicas.
use bytes::Bytes;
use straightway_testing::{rounds, skips_long_test};

use super::site::{ClusterSite, eventually, printed};
use crate::nodes::{Setup, insist};
use crate::process::body_of;
use crate::scripted::Reply;
use crate::scripted::kinds::sha256;
use crate::scripted::publisher::Publisher;

const FILE_BYTES: usize = 900_000;

struct HubModel {
    name: String,
    /// By their paths at a member.
    files: Vec<(String, Bytes)>,
}

impl HubModel {
    fn publish(hub: &Publisher, name: &str, count: u64, len: usize) -> Self {
        let files: Vec<_> =
            (0..count).map(|at| (at.to_string(), Bytes::from(body_of(name, at, len)))).collect();
        let listed: Vec<_> = files.iter().map(|(file, body)| (&file[..], &body[..])).collect();
        let commit = hub.push_model(name, &listed);
        let with_ranges = |(file, body): (String, Bytes)| {
            let path = format!("{name}/resolve/{commit}/{file}");
            let whole = body.clone();
            let commit = commit.clone();
            let digest = sha256(&body);
            hub.origin.decides(&format!("/hub/{path}"), move |asked| {
                Reply::ranged(asked.field("range"), len, |part| whole[part].to_vec())
                    .with("accept-ranges: bytes")
                    .with(format!("etag: \"{digest}\""))
                    .with(format!("x-repo-commit: {commit}"))
            });
            (format!("/huggingface/{path}"), body)
        };
        Self {
            name: format!("huggingface:{name}"),
            files: files.into_iter().map(with_ranges).collect(),
        }
    }

    /// A model whose size is this percentage of what one member may keep.
    fn filling(hub: &Publisher, name: &str, site: &ClusterSite, percent: u64) -> Self {
        let limit = site.nodes.stats(0)["cache"]["keep_limit_bytes"].as_u64().unwrap();
        Self::publish(hub, name, limit * percent / 100 / FILE_BYTES as u64, FILE_BYTES)
    }

    /// The hub then withdraws the files, so that no download hides a loss.
    fn keep(&self, hub: &Publisher, site: &ClusterSite) -> String {
        let output = site.run(0, &["warm", "--keep", "forever", &self.name]);
        for (path, _) in &self.files {
            hub.origin.decides(&path.replace("/huggingface/", "/hub/"), |_| Reply::status(404));
        }
        output
    }

    #[track_caller]
    fn assert_served(&self, site: &ClusterSite) {
        let client = site.clients(None).pop().unwrap();
        for (path, body) in &self.files {
            assert!(eventually(path, || client.found(path)).body == *body, "{path}");
        }
    }

    fn wait_for_lack_of_room(&self, site: &ClusterSite) {
        site.nodes.wait_for("all report the lack of room", |nodes| {
            (0..3).all(|at| {
                site.keeps(at, &self.name).iter().any(|row| row["shortage"]["lacks_room"] == true)
                    && nodes.stats(at)["health"].to_string().contains("replicas")
            })
        });
    }
}

/// Evicts all that no keep protects.
fn flood(site: &ClusterSite, mib: usize) {
    let body = vec![0; 1 << 19];
    for number in 0..2 * mib {
        insist("a put", || site.nodes.client(0).put(&format!("/flood/{number}"), &body));
    }
}

#[test]
fn a_file_larger_than_a_member_is_warmed_and_imported_with_fewer_replicas() {
    // Only files above 32 MiB are spread, which takes too long for each run.
    if skips_long_test() {
        return;
    }
    let hub = Publisher::start();
    let folder = tempfile::tempdir().unwrap();
    let model = HubModel::publish(&hub, "org/large", 1, 49 << 20);
    let bundle = folder.path().join("bundle.tar").display().to_string();
    let check = |site: &ClusterSite, output: String| {
        assert!(output.contains("of 3 replicas") && output.contains("no room"), "{output}");
        model.wait_for_lack_of_room(site);
        model.assert_served(site);
    };
    let first = ClusterSite::start(&hub.routes(), "48MiB", &[]);
    check(&first, model.keep(&hub, &first));
    first.run(1, &["export", "-o", &bundle, &model.name]);
    drop(first);
    let second = ClusterSite::start(&hub.routes(), "48MiB", &["--offline"]);
    check(&second, second.run(0, &["import", &bundle, "--keep", "forever"]));
}

#[test]
fn a_model_is_kept_although_a_small_member_owns_more_files_than_it_can_hold() {
    // In the usual run, the simulated site covers owners without room.
    if skips_long_test() {
        return;
    }
    let hub = Publisher::start();
    let setups = ["128MiB", "16MiB", "16MiB"].map(|size| Setup { size, ..Setup::default() });
    let site = ClusterSite::start_each(&hub.routes(), setups.into(), &["--copies", "1"]);
    let model = HubModel::filling(&hub, "org/model", &site, 50);
    model.keep(&hub, &site);
    model.assert_served(&site);
}

#[test]
fn a_keep_gives_up_replicas_for_a_second_one_and_regains_them() {
    let hub = Publisher::start();
    let mut site = ClusterSite::start(&hub.routes(), "16MiB", &[]);
    let first = HubModel::filling(&hub, "org/first", &site, 55);
    let second = HubModel::filling(&hub, "org/second", &site, 150);
    first.keep(&hub, &site);
    site.wait_for_all_replicas();
    second.keep(&hub, &site);
    first.wait_for_lack_of_room(&site);
    flood(&site, rounds(0, 16));
    second.assert_served(&site);

    site.run(1, &["rm", &second.name]);
    site.wait_for_all_replicas();
    site.nodes.kill(2);
    first.assert_served(&site);
}

#[test]
fn a_member_with_the_only_replicas_is_removed_once_the_others_have_room_for_them() {
    if skips_long_test() {
        return;
    }
    let hub = Publisher::start();
    let mut site = ClusterSite::start(&hub.routes(), "16MiB", &["--copies", "1"]);
    let models = ["org/a", "org/b"].map(|name| HubModel::filling(&hub, name, &site, 110));
    for model in &models {
        model.keep(&hub, &site);
    }
    let id = site.nodes.id(2).to_string();
    eventually("the removal is refused", || {
        let output = site.nodes.cli(0, &["cluster", "remove", &id]);
        assert!(!output.status.success(), "{}", printed(&output));
        printed(&output).contains("only copy").then_some(()).ok_or_else(|| printed(&output))
    });
    models[0].assert_served(&site);
    site.run(0, &["rm", &models[0].name]);
    site.retire(2);
    models[1].assert_served(&site);
}
