//! [`Site`]: an offline node with its disks, and bundles with two versions of each model and its packages.
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use straightway_testing::{Random, quiet_port, wait_until};

use super::drain::stop_during_download;
use crate::origins::publisher::Publisher;
use crate::origins::pulls::Puller;
use crate::origins::releases::{Release, Services, Source};
use crate::process::{Client, Node, body_of};

pub(super) const MODELS: usize = 4;
const MAX_DISKS: usize = 4;

pub(super) struct Site {
    node: Option<Node>,
    folder: tempfile::TempDir,
    hub: Publisher,
    indexes: Services,
    pub(super) origin: String,
    pub(super) disks: Vec<SiteDisk>,
    pub(super) has_route: bool,
    /// Whether each route has one more entry in `allow_hosts`.
    pub(super) allows_more: bool,
    pub(super) is_cluster: bool,
    cluster_port: u16,
    data_port: u16,
    /// The host and port in the node's public address. The office knows the node by another name.
    public_host: &'static str,
    /// The prefix of `public_url`, if that is set.
    public_prefix: Option<&'static str>,
    /// Chooses the public address of each start, and the download during each stop.
    random: Random,
    /// By model and version.
    commits: Vec<[String; 2]>,
    /// The wheel and the npm package that travel with a model, by model and version.
    packages: Vec<[[Release; 2]; 2]>,
}

pub(super) struct SiteDisk {
    /// The folder of its file, which stands for its mount point.
    mount: PathBuf,
    pub(super) mib: u64,
    pub(super) is_listed: bool,
}

pub(super) fn model_name(model: usize) -> String {
    format!("org/m{model}")
}

pub(super) fn any_model(random: &mut Random) -> usize {
    random.one_of(&(0..MODELS).collect::<Vec<_>>())
}

fn newest_weights(model: usize) -> String {
    format!("/huggingface/{}/resolve/main/weights", model_name(model))
}

/// The artifacts in a model's bundle.
pub(super) fn artifacts(model: usize) -> [String; 3] {
    [
        format!("huggingface:{}", model_name(model)),
        format!("pypi:p{model}"),
        format!("npm:p{model}"),
    ]
}

/// The weights of the first model lie in slices. All models share their tokenizer.
fn files(model: usize, version: usize) -> [(&'static str, Vec<u8>); 3] {
    let body = |len| body_of(&model_name(model), version as u64, len);
    let weights = body(if model == 0 { 9 << 20 } else { 100_000 });
    [("config.json", body(100)), ("tokenizer", body_of("all", 0, 5000)), ("weights", weights)]
}

fn run(node: &Node, words: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["--url", &format!("http://{}", node.data)]);
    command.args(["--admin-url", &format!("http://{}", node.admin)]);
    let output = command.args(words).output().unwrap();
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Site {
    pub(super) fn new(random: Random) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let hub = Publisher::start();
        let origin = hub.origin.url();
        let indexes = Services::start();
        let settings = folder.path().join("source.toml");
        fs::write(&settings, indexes.package_routes()).unwrap();
        let mirror = format!("huggingface={origin}/hub/");
        let flags =
            ["--size", "128MiB", "--mirror", &mirror, "--config", settings.to_str().unwrap()];
        let source = Node::start(&folder.path().join("source.cache"), &flags);
        let export = |model, version| {
            let files = files(model, version);
            let files = files.each_ref().map(|(name, body)| (*name, &body[..]));
            let commit = hub.push_model(&model_name(model), &files);
            let packages = [Source::PyPi, Source::Npm]
                .map(|source| indexes.publish(source, &format!("p{model}")));
            let names = artifacts(model);
            let bundle = folder.path().join(&commit);
            for command in [&["warm"][..], &["export", "-o", bundle.to_str().unwrap()], &["rm"]] {
                run(&source, &[command, &names.each_ref().map(String::as_str)].concat());
            }
            (commit, packages)
        };
        let export_both = |model| {
            let old = export(model, 0);
            let new = export(model, 1);
            ([old.0, new.0], [old.1, new.1])
        };
        let (commits, packages) = (0..MODELS).map(export_both).unzip();
        let cluster_port = quiet_port();
        let data_port = quiet_port();
        let mut site = Self {
            node: None,
            folder,
            hub,
            indexes,
            origin,
            disks: Vec::new(),
            has_route: true,
            allows_more: false,
            is_cluster: false,
            cluster_port,
            data_port,
            public_host: format!("localhost:{data_port}").leak(),
            public_prefix: None,
            random,
            commits,
            packages,
        };
        site.add_disk();
        site.add_disk();
        site.restart();
        site
    }

    pub(super) fn add_disk(&mut self) {
        if self.disks.len() < MAX_DISKS {
            let mount = self.path(&format!("disk{}", self.disks.len()));
            fs::create_dir(&mount).unwrap();
            self.disks.push(SiteDisk { mount, mib: 40, is_listed: true });
        }
    }

    /// The places of the disks that the node can use.
    pub(super) fn present(&self) -> Vec<usize> {
        (0..self.disks.len())
            .filter(|at| self.disks[*at].is_listed && self.disks[*at].mount.exists())
            .collect()
    }

    pub(super) fn take_away(&mut self, at: usize, is_forgotten: bool) {
        let disk = &mut self.disks[at];
        disk.is_listed = !is_forgotten;
        fs::rename(&disk.mount, disk.mount.with_extension("away")).unwrap();
    }

    pub(super) fn mount_all(&mut self) {
        for disk in self.disks.iter_mut().filter(|disk| !disk.mount.exists()) {
            disk.is_listed = true;
            fs::rename(disk.mount.with_extension("away"), &disk.mount).unwrap();
        }
    }

    /// The node may refuse this start. The next one has its disks again.
    pub(super) fn start_on_empty_mount_points(&mut self) {
        self.stop();
        let files: Vec<_> =
            self.present().into_iter().map(|at| self.disks[at].mount.join("cache")).collect();
        for file in &files {
            fs::rename(file, file.with_extension("away")).unwrap();
        }
        drop(self.start());
        for file in &files {
            fs::rename(file.with_extension("away"), file).unwrap();
        }
        self.restart();
    }

    pub(super) fn kill(&mut self) {
        self.node.take().unwrap().kill();
    }

    pub(super) fn stop(&mut self) {
        let Some(mut node) = self.node.take() else { return };
        if cfg!(target_os = "linux") && self.random.one_in(2) {
            let path = newest_weights(any_model(&mut self.random));
            stop_during_download(node, &path, self.random.one_of(&["close", "keep-alive"]));
        } else {
            node.child.terminate();
        }
    }

    pub(super) fn restart(&mut self) {
        self.stop();
        let public_prefix = self.random.one_of(&[None, None, Some(""), Some("/one"), Some("/two")]);
        self.start_at(public_prefix);
    }

    /// Starts the stopped node with this prefix in its public address, or without such an address.
    pub(super) fn start_at(&mut self, public_prefix: Option<&'static str>) {
        self.public_prefix = public_prefix;
        self.node = Some(self.start().expect("the node starts"));
        wait_until("it is ready", || self.admin().get("/health/ready").unwrap().status == 200);
    }

    pub(super) fn reload(&self) {
        self.write_settings();
        self.run(&["reload"]);
    }

    pub(super) fn run(&self, words: &[&str]) {
        run(self.node(), words);
    }

    pub(super) fn import(&self, model: usize, version: usize) {
        let bundle = self.path(&self.commits[model][version]);
        self.run(&["import", bundle.to_str().unwrap(), "--keep", "forever"]);
    }

    pub(super) fn purge(&self, what: &Value) {
        let answer = self
            .admin()
            .request("POST", "/api/purge", &[], Some(what.to_string().as_bytes()))
            .unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }

    /// Stores as much as the disks hold.
    pub(super) fn flood(&self) {
        let mut client = self.node().client();
        let body = vec![0; 1 << 20];
        for number in 0..self.present().into_iter().map(|at| self.disks[at].mib).sum::<u64>() {
            assert!(matches!(client.put(&format!("/flood/{number}"), &body).unwrap(), 201 | 204));
        }
    }

    /// For each file of each of the [`artifacts`], whether it is served. Panics at other bytes.
    pub(super) fn served(&self, model: usize, version: usize, as_newest: bool) -> [Vec<bool>; 3] {
        let client = self.puller();
        let [wheel, tarball] = self.packages[model][version].each_ref().map(|release| {
            let is_right = if as_newest {
                client.pull_newest(release).map(|pulled| pulled.is_of(release))
            } else {
                client.found(&release.path).map(|answer| answer.body == release.payload())
            };
            assert_ne!(is_right, Ok(false), "{release:?} has other bytes");
            vec![is_right.is_ok()]
        });
        [self.served_of_model(model, version, as_newest).to_vec(), wheel, tarball]
    }

    fn served_of_model(&self, model: usize, version: usize, by_branch: bool) -> [bool; 3] {
        let revision = if by_branch { "main" } else { &self.commits[model][version] };
        files(model, version).map(|(name, body)| {
            let path = format!("/huggingface/{}/resolve/{revision}/{name}", model_name(model));
            let answer = self.node().client().get(&path).ok().filter(|answer| answer.status == 200);
            answer
                .inspect(|answer| assert!(answer.body == body, "{path} has other bytes"))
                .is_some()
        })
    }

    /// For each of the [`artifacts`], whether `client` gets this version as the newest one.
    pub(super) fn pulls(&self, client: Puller, model: usize, version: usize) -> [bool; 3] {
        let [.., (_, weights)] = files(model, version);
        let has_weights =
            client.found(&newest_weights(model)).is_ok_and(|answer| answer.body == weights);
        let [has_wheel, has_tarball] = self.packages[model][version]
            .each_ref()
            .map(|release| client.pull_newest(release).is_ok_and(|pulled| pulled.is_of(release)));
        [has_weights, has_wheel, has_tarball]
    }

    pub(super) fn puller(&self) -> Puller {
        Puller { host: self.public_host, ..Puller::new(self.node().data) }
    }

    /// Starts the office, whose origin is the node, and checks that it serves the `expected` ones of [`Self::pulls`] without the services.
    /// Its cache outlasts the call, but not its process, because its idle connections would delay each stop of the node.
    pub(super) fn check_office(&self, model: usize, version: usize, expected: [bool; 3]) {
        // The wheel of a second version is below `/pypi/-/HOST/`.
        let file_host = self.packages[model][1][0].path.split('/').nth(3).unwrap();
        let routes = ["huggingface", "pypi", "npm"].map(|kind| {
            format!(
                "[[route]]\nmirror = '{kind}'\norigin = 'http://127.0.0.1:{}/{kind}/'\n\
                 allow_hosts = ['{file_host}']\nttl = '0s'\nnot_found_ttl = '0s'\n",
                self.data_port
            )
        });
        let settings = self.path("office.toml");
        fs::write(
            &settings,
            format!("data_dir = {}\n{}", json!(self.path("office")), routes.concat()),
        )
        .unwrap();
        let requests_before = self.indexes.requests();
        let flags = ["--size", "64MiB", "--config", settings.to_str().unwrap()];
        let mut office = Node::start(&self.path("office.cache"), &flags);
        // An office answers with its older version if the centre is slow.
        wait_until(&format!("the office serves {expected:?} of {:?}", artifacts(model)), || {
            let pulled = self.pulls(Puller::new(office.data), model, version);
            pulled
                .into_iter()
                .zip(expected)
                .all(|(is_pulled, is_expected)| is_pulled || !is_expected)
        });
        // A lock file names the wheel's own host, which the node's page does not.
        let wheel = &self.packages[model][version][0];
        let is_expected = if self.node.is_some() {
            self.puller().found(&wheel.path).is_ok()
        } else {
            expected[1]
        };
        if is_expected {
            wait_until(&format!("the office serves {}", wheel.path), || {
                Puller::new(office.data)
                    .found(&wheel.path)
                    .is_ok_and(|answer| answer.body == wheel.payload())
            });
        }
        office.child.terminate();
        assert_eq!(self.indexes.requests(), requests_before, "the office has gone past its centre");
    }

    /// The keeps that health names, in one text.
    pub(super) fn named_by_health(&self) -> String {
        let stats = self.node().stats();
        let reasons = stats["health"]["reasons"].as_array().unwrap().iter();
        let names: String = reasons
            .filter(|reason| reason["kind"] == "keep")
            .filter_map(|reason| reason["subject"].as_str())
            .collect();
        assert_eq!(
            names.is_empty(),
            stats["cache"]["kept_lost_files"].as_u64().unwrap_or(0) == 0,
            "{names}"
        );
        names
    }

    fn node(&self) -> &Node {
        self.node.as_ref().unwrap()
    }

    fn admin(&self) -> Client {
        Client::connect(self.node().admin).unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write_settings(&self) {
        let listed = self.disks.iter().filter(|disk| disk.is_listed);
        let files: Vec<_> =
            listed.map(|disk| format!("{}/cache={}MiB", disk.mount.display(), disk.mib)).collect();
        let mut route = format!(
            "offline = true\n[[route]]\nmirror = 'huggingface'\norigin = '{}/hub/'\nallow_hosts = []\n{}",
            self.origin,
            self.indexes.package_routes()
        );
        if self.allows_more {
            let hosts = format!("allow_hosts = ['{}', ", self.hub.origin.address);
            route = route.replace("allow_hosts = [", &hosts);
        }
        let route = if self.has_route { &route } else { "" };
        let public = self.public_prefix.map_or_else(String::new, |prefix| {
            format!("public_url = 'http://{}{prefix}'\n", self.public_host)
        });
        let settings = format!("cache = {}\ndata_dir = 'data'\n{public}{route}", json!(files));
        fs::write(self.path("straightway.toml"), settings).unwrap();
    }

    fn start(&self) -> std::io::Result<Node> {
        self.write_settings();
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        let listen = format!("127.0.0.1:{}", self.data_port);
        command.args(["serve", "--listen", &listen, "--admin", "127.0.0.1:0"]);
        if self.is_cluster {
            command.args([
                "--cluster",
                "--cluster-listen",
                &format!("127.0.0.1:{}", self.cluster_port),
            ]);
        }
        let log = File::options().create(true).append(true).open(self.path("log"))?;
        command.current_dir(&self.folder).stderr(log);
        Node::spawn(command)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", fs::read_to_string(self.path("log")).unwrap_or_default());
        }
    }
}
