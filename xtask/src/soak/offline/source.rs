//! The site with a network: origins that never fail, and a node that makes bundles of their models and packages.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::{fs, io};

use serde_json::{Value, json};
use straightway_testing::origin::{Asked, Origin, Reply};

use super::models::{Model, commit};
use super::packages::{self, LATEST_ASSET, NODE_URL, PackageVersions};
use crate::digest::sha256;
use crate::soak::node::SoakNode;
use crate::soak::report::lock;

/// The path of the bundle, relative to the folder of any node.
const BUNDLE: &str = "../bundle.tar";

#[derive(Debug)]
pub(super) struct BundleSource {
    node: SoakNode,
    /// The folder for the lock files.
    folder: PathBuf,
    versions: Arc<PackageVersions>,
    _hub: Origin,
    _registry: Origin,
}

struct ModelHub {
    models: Arc<[Model]>,
    /// The digests of the files, by model, file and version.
    digests: Mutex<BTreeMap<(String, String, u32), String>>,
}

impl BundleSource {
    pub(super) fn start(
        program: &Path,
        models: Arc<[Model]>,
        versions: Arc<PackageVersions>,
    ) -> io::Result<Self> {
        let hub = ModelHub { models, digests: Mutex::default() };
        let hub = Origin::unrecorded(move |asked| hub.reply(asked).unwrap_or(Reply::status(404)));
        let shared = versions.clone();
        let registry = Origin::unrecorded(move |asked| {
            package_reply(asked, shared.published.load(SeqCst)).unwrap_or(Reply::status(404))
        });
        let node = SoakNode::new("source", program, &[], None)?.with_disks(1, 256);
        node.write_settings(&format!(
            "[[route]]\nmirror = \"huggingface\"\norigin = {:?}\n{}",
            hub.url(),
            packages::routes(&registry.url())
        ))?;
        node.start()?;
        let folder = program.with_file_name(&node.name);
        Ok(Self { node, folder, versions, _hub: hub, _registry: registry })
    }

    /// Publishes a new version, and has `member` import and keep it.
    pub(super) fn import_next(&self, model: &Model, member: &SoakNode) -> io::Result<()> {
        let version = model.published.fetch_add(1, SeqCst) + 1;
        let name = model.artifact();
        self.deliver(&["warm"], &[&name], member)?;
        model.imported.store(version, SeqCst);
        Ok(())
    }

    /// As [`Self::import_next`], for all packages in one bundle.
    pub(super) fn import_next_packages(&self, member: &SoakNode) -> io::Result<()> {
        let version = self.versions.published.fetch_add(1, SeqCst) + 1;
        let url = format!("http://{}", self.node.data);
        let mut flags = Vec::new();
        for (number, package) in packages::all(version).iter().enumerate() {
            let file = format!("lock{number}");
            fs::write(self.folder.join(&file), package.lock_file.replace(NODE_URL, &url))?;
            flags.push(format!("--file={file}"));
        }
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        // Only a keep records the release to which `latest` leads.
        self.deliver(&["warm", "--keep=forever"], &flags, member)?;
        self.versions.imported.store(version, SeqCst);
        Ok(())
    }

    /// `selection` has the arguments of both `warm` and `export`.
    fn deliver(&self, warm: &[&str], selection: &[&str], member: &SoakNode) -> io::Result<()> {
        self.node.api("POST", "/api/purge", Some(&json!({ "all": true })))?;
        self.node.command(&[warm, selection].concat())?;
        self.node.command(&[&["export", "--output", BUNDLE], selection].concat())?;
        member.command(&["import", BUNDLE, "--keep", "forever"])
    }
}

/// The reply of the packages' origin, which has only this version.
fn package_reply(asked: &Asked, version: u32) -> Option<Reply> {
    let path = asked.target.as_str();
    if path == "/crates/config.json" {
        let downloads = format!("http://{}/crates/-/crates", asked.field("host")?);
        return Some(Reply::ok(json!({ "dl": downloads }).to_string()));
    }
    if path == LATEST_ASSET {
        let location = format!("location: {}", packages::release(version).path);
        return Some(Reply::status(302).with(location));
    }
    packages::all(version).into_iter().find_map(|package| {
        if package.path == path {
            return Some(Reply::ok(package.body));
        }
        let (_, text) = package.documents.into_iter().find(|(at, _)| at == path)?;
        Some(Reply::ok(text))
    })
}

impl ModelHub {
    /// The hub's reply to a request. The hub has only the latest version of each model.
    fn reply(&self, asked: &Asked) -> Option<Reply> {
        let path = asked.target.split('?').next()?;
        let model = self.models.iter().find(|model| path.contains(&model.name))?;
        let version = model.published.load(SeqCst);
        if path.starts_with("/api/") {
            let document = self.document(model, version, path)?;
            return Some(Reply::ok(document.to_string()).with("content-type: application/json"));
        }
        let (file, len) = model.files.into_iter().find(|(file, _)| path.ends_with(file))?;
        let etag = format!("etag: \"{}\"", self.digest(model, (file, len), version));
        if path.starts_with("/storage/") {
            let reply = Reply::ranged(asked.field("range"), len, |part| {
                model.body(file, version).part(part.start as u64, part.len())
            });
            return Some(reply.with(etag).with("accept-ranges: bytes"));
        }
        let fields = [
            format!("location: /storage/{}/{version}/{file}", model.name),
            format!("x-repo-commit: {}", commit(version)),
            format!("x-linked-{etag}"),
            format!("x-linked-size: {len}"),
        ];
        Some(fields.into_iter().fold(Reply::status(302), Reply::with))
    }

    fn document(&self, model: &Model, version: u32, path: &str) -> Option<Value> {
        if path.contains("/tree/") {
            return Some(json!(model.files.map(|(file, len)| {
                let digest = self.digest(model, (file, len), version);
                let lfs = json!({ "oid": digest, "size": len, "pointerSize": 134 });
                json!({ "type": "file", "path": file, "size": len, "oid": digest[..40], "lfs": lfs })
            })));
        }
        let siblings = model.files.map(|(file, _)| json!({ "rfilename": file }));
        (path.contains("/revision/") || path.ends_with(&model.name))
            .then(|| json!({ "id": model.name, "sha": commit(version), "siblings": siblings }))
    }

    fn digest(&self, model: &Model, (file, len): (&str, usize), version: u32) -> String {
        lock(&self.digests)
            .entry((model.name.clone(), file.to_owned(), version))
            .or_insert_with(|| sha256(&model.body(file, version).part(0, len)))
            .clone()
    }
}
