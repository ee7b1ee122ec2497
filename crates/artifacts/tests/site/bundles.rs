//! The bundles that sites import. They are made once: by a node that mirrors the service, and for the own model as `import --as` does.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;
use serde_json::json;
use straightway_mirrors::bundle::{
    AbsentBlobs, END_OF_ARCHIVE, EarlierFile, EntryName, LayoutWriter, padding,
};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest};

use crate::node::commands::Bundle;
use crate::scenario::{Command, Setup, Step, Target, Variety};
use crate::site::Site;
use crate::world::catalog::{MANIFEST_TYPE, Repository, Tag, Version, sha256};
use crate::world::releases::{Build, Delivery, Kind, Release};

/// By version, and by whether it is an update of the version before. Each names the default tag.
type Bundles = BTreeMap<(Version, bool), Bytes>;

/// By repository, because making all of them takes longer than most tests.
static BUNDLES: [OnceLock<Bundles>; Repository::ALL.len()] =
    [const { OnceLock::new() }; Repository::ALL.len()];

/// The updates of a site that keeps all versions of a repository, by the version that each adds.
static KEPT_UPDATES: LazyLock<BTreeMap<Version, Bytes>> = LazyLock::new(make_kept_updates);

/// By repository, the bundles of [`Command::ImportStable`] and [`Command::UpdateStable`].
static STABLE_BUNDLES: [OnceLock<[Bytes; 2]>; Repository::ALL.len()] =
    [const { OnceLock::new() }; Repository::ALL.len()];

/// Makes the bundles of these repositories. Must be called before a site starts, because this starts one for each version.
pub(crate) fn prepare(repositories: &[Repository]) {
    for repository in repositories.iter().filter(|other| **other != Repository::Gated) {
        bundles_of(*repository);
    }
}

/// As [`prepare`], for the bundles that the commands of these steps import.
pub(crate) fn prepare_for(steps: &[Step]) {
    for command in steps.iter().copied().flat_map(Step::commands) {
        drop(for_command(command));
    }
}

/// `None`: the command is no import.
pub(crate) fn for_command(command: Command) -> Option<Bytes> {
    match command {
        Command::Import(version, _) | Command::DryRun(version) | Command::Repair(version) => {
            Some(bundle(version, false))
        }
        Command::Update(version, _) => Some(bundle(version, true)),
        Command::UpdateKept(version) => Some(KEPT_UPDATES[&version].clone()),
        Command::ImportStable(repository) => Some(stable_bundles(repository)[0].clone()),
        Command::UpdateStable(repository) => Some(stable_bundles(repository)[1].clone()),
        _ => None,
    }
}

/// Whether the update to a version leaves out a file. Otherwise it is the whole bundle, and has the same digest.
pub(crate) fn has_shorter_update(version: Version) -> bool {
    bundle(version, true) != bundle(version, false)
}

/// A version of the own model with these files in place of its usual ones.
pub(crate) fn with_files(version: Version, bodies: &[Vec<u8>]) -> Bytes {
    let files: Vec<_> =
        bodies.iter().enumerate().map(|(at, body)| (format!("{at:03}"), &body[..])).collect();
    own_model(version, &files, BTreeSet::new()).bytes
}

/// A version of the package whose tarball has other bytes.
pub(crate) fn rebuilt_package(version: Version) -> Bytes {
    let tarball = &version.files()[0];
    let body: Vec<u8> = tarball.bytes.iter().map(|byte| !byte).collect();
    let package = version.repository.path().to_owned();
    let mut record = ArtifactRecord::new(RecordKind::Npm, package, version.revision().to_owned());
    record.files.push(package_file(&tarball.path, &body, Algorithm::Sha512));
    archive(record, &[(sha256(&body), &body[..])].into(), BTreeSet::new())
}

/// What `import` makes of a tarball, a wheel or the archive of an image.
pub(crate) fn own_release(release: Release, build: Build) -> Bytes {
    let file = release.file(build);
    let mut bodies = BTreeMap::from([(file.digest.clone(), &file.bytes[..])]);
    if release.kind != Kind::Image {
        let record = ArtifactRecord { is_local: true, ..own_package(release, build) };
        return archive(record, &bodies, BTreeSet::new());
    }
    let config = release.config();
    let manifest = release.manifest(build);
    let mut layout = LayoutWriter::default();
    let root = layout.add_document(manifest.clone());
    let tagged = format!("{}:{}", release.kind.repository(), release.version());
    layout.add_image(tagged, MANIFEST_TYPE, &root, &AbsentBlobs::default());
    bodies.extend([(config.digest.clone(), &config.bytes[..]), (root.hex, &manifest[..])]);
    pack(layout, &bodies, BTreeSet::new())
}

/// What another site exports of both releases of a package. With a `base`, it is an update.
pub(crate) fn delivery(delivery: Delivery) -> Bytes {
    let builds = delivery.builds();
    let files = builds.map(|(release, build)| release.file(build));
    let bodies = files.iter().map(|file| (file.digest.clone(), &file.bytes[..])).collect();
    let mut layout = LayoutWriter::default();
    for (release, build) in builds {
        layout.add_artifact(own_package(release, build)).expect("a version");
    }
    let base = delivery.base.map(|build| own_package(delivery.release, build));
    pack(layout, &bodies, base.iter().flat_map(EarlierFile::all_of).collect())
}

/// A backup with `count` versions of the npm package, from 1.0.0 on.
pub(crate) fn nightly_builds(count: u64) -> Bytes {
    let name = Kind::Npm.repository();
    let tarballs: Vec<_> = (0..count).map(u64::to_le_bytes).collect();
    let mut layout = LayoutWriter::default();
    for (number, tarball) in tarballs.iter().enumerate() {
        let version = format!("1.0.{number}");
        let paths = [format!("{name}-{version}.tgz")];
        layout
            .add_artifact(package_version(Kind::Npm, &version, &paths, tarball))
            .expect("a version");
    }
    pack(layout, &tarballs.iter().map(|body| (sha256(body), &body[..])).collect(), BTreeSet::new())
}

fn own_package(release: Release, build: Build) -> ArtifactRecord {
    let file = release.file(build);
    let paths: Vec<_> = [file.path].into_iter().chain(release.twin_path()).collect();
    package_version(release.kind, &release.version(), &paths, &file.bytes)
}

fn package_version(kind: Kind, version: &str, paths: &[String], body: &[u8]) -> ArtifactRecord {
    let name = kind.repository();
    let package = |kind, algorithm| ArtifactRecord {
        files: paths.iter().map(|path| package_file(path, body, algorithm)).collect(),
        is_own: true,
        ..ArtifactRecord::new(kind, name.to_owned(), version.to_owned())
    };
    if kind == Kind::Wheel {
        return package(RecordKind::PyPi, Algorithm::Sha256);
    }
    let entry = json!({ "name": name, "version": version });
    let document = Some(serde_json::from_value(entry).expect("an entry"));
    let tags = ["latest".to_owned()].into();
    ArtifactRecord { document, tags, ..package(RecordKind::Npm, Algorithm::Sha512) }
}

fn package_file(path: &str, body: &[u8], algorithm: Algorithm) -> RecordedFile {
    let len = body.len() as u64;
    let mut hasher = Digest::zero(algorithm).hasher(Some(len)).expect("a hasher");
    hasher.update(body);
    let name = path.rsplit('/').next().expect("a name").to_owned();
    RecordedFile { blob: Some(sha256(body)), ..RecordedFile::new(name, len, hasher.actual()) }
}

fn bundles_of(repository: Repository) -> &'static Bundles {
    BUNDLES[repository as usize].get_or_init(|| make_bundles(repository))
}

fn bundle(version: Version, is_update: bool) -> Bytes {
    bundles_of(version.repository)[&(version, is_update)].clone()
}

fn make_bundles(repository: Repository) -> Bundles {
    let mut bundles = BTreeMap::new();
    let mut earlier_files = BTreeSet::new();
    for version in repository.versions() {
        let source = source_site(false);
        source.service.state().tags.insert(repository, version.number);
        let make = |since| match repository {
            Repository::Own => {
                let files = version.files().iter();
                let files: Vec<_> =
                    files.map(|file| (file.name.to_owned(), &*file.bytes)).collect();
                own_model(version, &files, since)
            }
            _ => exported(&source, repository, since),
        };
        bundles.insert((version, true), make(earlier_files).bytes);
        let whole = make(BTreeSet::new());
        bundles.insert((version, false), whole.bytes);
        earlier_files = whole.files;
    }
    bundles
}

fn make_kept_updates() -> BTreeMap<Version, Bytes> {
    prepare(&Repository::WITH_KEPT_UPDATES);
    let mut updates = BTreeMap::new();
    for repository in Repository::WITH_KEPT_UPDATES {
        let source = source_site(true);
        let mut since = BTreeSet::new();
        for version in repository.versions() {
            source.import(version);
            let update = backup_of(&source, since);
            updates.insert(version, update.bytes);
            since = update.files;
        }
    }
    updates
}

fn stable_bundles(repository: Repository) -> &'static [Bytes; 2] {
    STABLE_BUNDLES[repository as usize].get_or_init(|| {
        prepare(&[repository]);
        let source = source_site(true);
        source.import(repository.version(0));
        source.succeeds(0, Command::Tag(repository.version(0), Tag::Stable));
        let first = backup_of(&source, BTreeSet::new());
        source.import(repository.version(1));
        [first.bytes, backup_of(&source, first.files).bytes]
    })
}

fn source_site(is_offline: bool) -> Site {
    Site::start(Setup {
        members: 1,
        disks: 1,
        is_offline,
        network: None,
        variety: Variety::Uniform,
    })
    .expect("a node")
}

fn backup_of(source: &Site, since: BTreeSet<EarlierFile>) -> Bundle {
    let exporting = source.machines[0].spawn(|node| async move { node.back_up(since).await });
    source.finish(exporting).expect("an end").expect("an export")
}

fn exported(source: &Site, repository: Repository, since: BTreeSet<EarlierFile>) -> Bundle {
    let exporting = source.machines[0].spawn(|node| async move {
        node.warm(Target::Tag(repository), None).await?;
        node.export(repository.name(), since).await
    });
    source.finish(exporting).expect("an end").expect("an export")
}

fn own_model(version: Version, named: &[(String, &[u8])], since: BTreeSet<EarlierFile>) -> Bundle {
    let mut bodies = BTreeMap::new();
    let files = named.iter().map(|(name, body)| {
        let hex = sha256(body);
        let digest = Digest::from_hex(Algorithm::Sha256, &hex).expect("a digest");
        bodies.insert(hex.clone(), *body);
        RecordedFile {
            blob: Some(hex),
            ..RecordedFile::new(name.clone(), body.len() as u64, digest)
        }
    });
    let name = version.repository.path().to_owned();
    let record = ArtifactRecord {
        tags: ["main".to_owned()].into(),
        files: files.collect(),
        is_own: true,
        ..ArtifactRecord::new(RecordKind::HuggingFace, name, version.revision().to_owned())
    };
    let files = EarlierFile::all_of(&record).collect();
    Bundle {
        bytes: archive(record, &bodies, since),
        files,
        versions: vec![version],
        warnings: Vec::new(),
    }
}

/// `bodies` has the files by their SHA-256.
fn archive(
    record: ArtifactRecord,
    bodies: &BTreeMap<String, &[u8]>,
    since: BTreeSet<EarlierFile>,
) -> Bytes {
    let mut layout = LayoutWriter::default();
    layout.add_artifact(record).expect("a version");
    pack(layout, bodies, since)
}

fn pack(
    layout: LayoutWriter,
    bodies: &BTreeMap<String, &[u8]>,
    since: BTreeSet<EarlierFile>,
) -> Bytes {
    let contents = layout.finish_since(since).expect("a bundle");
    let mut bytes = contents.head();
    for blob in &contents.blobs {
        bytes.extend(EntryName::Blob(blob.hex.clone()).header(blob.len));
        bytes.extend([bodies[&blob.hex], padding(blob.len)].concat());
    }
    bytes.extend(END_OF_ARCHIVE);
    bytes.into()
}
