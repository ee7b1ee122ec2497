//! The format of bundles: what is written is read back, and damaged or hostile bytes are refused with the reason.
use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::{Value, json};
use straightway_mirrors::bundle::{
    AbsentBlobs, BundleBlob, BundleContents, BundleError, BundleReader, BundleStep, END_OF_ARCHIVE,
    EarlierFile, EntryName, EntryReader, EntryStep, ImageParts, ImportMode, LayoutWriter, padding,
};
use straightway_mirrors::record::{
    ArtifactRecord, PackagePage, PageMergeMode, RecordKind, RecordedFile, file_table, hub_response,
};
use straightway_mirrors::{Algorithm, Digest, HubQuery, HubRepository, HubRequest};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

fn file(name: &str, bytes: &[u8], algorithm: Algorithm) -> RecordedFile {
    let mut hasher = Digest::zero(algorithm).hasher(Some(bytes.len() as u64)).unwrap();
    hasher.update(bytes);
    let file = RecordedFile::new(name.to_owned(), bytes.len() as u64, hasher.actual());
    RecordedFile { blob: Some(BundleBlob::of(bytes).hex), ..file }
}

fn artifact(
    kind: RecordKind,
    name: &str,
    version: &str,
    files: Vec<RecordedFile>,
) -> ArtifactRecord {
    ArtifactRecord { files, ..ArtifactRecord::new(kind, name.to_owned(), version.to_owned()) }
}

fn model(files: &BTreeMap<String, Vec<u8>>) -> ArtifactRecord {
    let files = files.iter().map(|(name, bytes)| file(name, bytes, Algorithm::Sha256)).collect();
    artifact(RecordKind::HuggingFace, "org/model", COMMIT, files)
}

fn contents(artifact: ArtifactRecord) -> Result<BundleContents, BundleError> {
    let mut layout = LayoutWriter::default();
    layout.add_artifact(artifact)?;
    layout.finish()
}

fn entry(name: &EntryName, bytes: &[u8]) -> Vec<u8> {
    [&name.header(bytes.len() as u64)[..], bytes, padding(bytes.len() as u64)].concat()
}

fn archive(files: &BTreeMap<String, Vec<u8>>) -> Vec<u8> {
    let contents = contents(model(files)).unwrap();
    let mut archive = contents.head();
    for blob in &contents.blobs {
        let bytes = files.values().find(|bytes| BundleBlob::of(bytes) == *blob).unwrap();
        archive.extend(entry(&EntryName::Blob(blob.hex.clone()), bytes));
    }
    archive.extend(END_OF_ARCHIVE);
    assert_eq!(archive.len() as u64, contents.archive_len());
    archive
}

/// Reads and verifies as an import does.
fn read(mut archive: &[u8]) -> Result<Vec<ArtifactRecord>, BundleError> {
    let mut reader = BundleReader::new(ImportMode::Artifacts);
    let mut take = |len: usize| archive.split_off(..len.min(archive.len())).unwrap().to_vec();
    loop {
        match reader.feed(take(reader.wanted()))? {
            BundleStep::More => {}
            BundleStep::Blob(blob)
                if BundleBlob::of(&take(blob.len.try_into().unwrap())) == blob => {}
            BundleStep::Blob(blob) => return Err(BundleError::WrongDigest(blob.hex)),
            BundleStep::End => return Ok(reader.take_contents().unwrap().artifacts),
        }
    }
}

fn files() -> impl Strategy<Value = BTreeMap<String, Vec<u8>>> {
    let bytes = prop_oneof![
        Just(Vec::new()),
        Just(vec![0; 512]),
        prop::collection::vec(any::<u8>(), 0..700)
    ];
    prop::collection::btree_map("[a-c %é#?]{1,3}(/[a-c]{1,2})?", bytes, 1..5)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_bundle_is_read_back_and_no_cut_or_changed_byte_gives_other_content(
        files in files(), at in any::<prop::sample::Index>(), change in 1..=255_u8,
    ) {
        let mut archive = archive(&files);
        let written = vec![model(&files)];
        prop_assert_eq!(read(&archive), Ok(written.clone()));
        let at = at.index(archive.len());
        prop_assert!(read(&archive[..at]).is_err());
        archive[at] ^= change;
        prop_assert!(read(&archive).ok().is_none_or(|read| read == written));
    }
}

/// A header as other tools write it.
fn header(path: &str, kind: tar::EntryType, len: u64) -> Vec<u8> {
    let mut header = tar::Header::new_ustar();
    header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
    header.set_entry_type(kind);
    header.set_size(len);
    header.set_cksum();
    header.as_bytes().to_vec()
}

#[test]
fn a_file_may_have_more_than_8_gib_in_both_forms_of_tar() {
    let name = EntryName::Blob("a".repeat(64));
    let len = 9 << 30;
    assert_eq!(
        EntryReader::default().feed(&name.header(len)),
        Ok(EntryStep::File(name.clone(), len))
    );
    let record = format!("19 size={len}\n");
    let mut reader = EntryReader::default();
    reader.feed(&header("pax", tar::EntryType::XHeader, 19)).unwrap();
    reader.feed(record.as_bytes()).unwrap();
    let next = [padding(19), &header(&format!("./{name}"), tar::EntryType::Regular, 0)].concat();
    assert_eq!(reader.feed(&next), Ok(EntryStep::File(name, len)));
}

#[test]
fn hostile_archives_are_refused_before_their_bytes_are_read() {
    use tar::EntryType::{Directory, GNULongName, Link, Regular, Symlink};
    let start = entry(&EntryName::Marker, br#"{"imageLayoutVersion":"1.0.0"}"#);
    let with_index = |text: &str| entry(&EntryName::Index, text.as_bytes());
    let index = |digest: &str, size: i64| {
        with_index(&json!({ "schemaVersion": 2, "manifests": [{ "mediaType": "a", "digest": digest, "size": size }] }).to_string())
    };
    let sha256 = format!("sha256:{}", "a".repeat(64));
    for (rest, reason) in [
        (header("blobs/../../x", Regular, 0), "leaves the bundle"),
        (header("/index.json", Regular, 0), "leaves the bundle"),
        (header("index.json", Symlink, 0), "is a link"),
        (header("0a/layer.tar", Symlink, 0), "oci-archive"),
        (header("index.json", Link, 0), "is a link"),
        (header("index.json", Regular, 1 << 40), "more than 128 MiB"),
        (header("name", GNULongName, 1 << 40), "too long"),
        (start.clone(), "twice"),
        (vec![1; 512], "checksum"),
        (END_OF_ARCHIVE.to_vec(), "lacks index.json"),
        (with_index(&"[".repeat(1000)), "malformed"),
        (index("sha256:../../x", 1), "not valid"),
        (index(&sha256, -1), "size"),
        (index(&sha256, 1 << 30), "more than 128 MiB"),
        ([index(&sha256, 2), entry(&EntryName::Blob("a".repeat(64)), b"{}")].concat(), "digest"),
    ] {
        let error = read(&[&start[..], &rest].concat()).unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
    }
    let folder = header("a/", Directory, 0);
    let mut reader = EntryReader::default();
    assert!((0..=1_250_000).any(|_| reader.feed(&folder).is_err()));
}

#[test]
fn names_that_reach_anything_else_are_refused() {
    use RecordKind::{HuggingFace, Npm, PyPi};
    let with_file = |kind, name, version, path| {
        let algorithm = if kind == Npm { Algorithm::Sha512 } else { Algorithm::Sha256 };
        artifact(kind, name, version, vec![file(path, b"", algorithm)])
    };
    let wheel = |folder: &str| {
        let mut version = with_file(PyPi, "demo", "1.0", "demo-1.0-py3-none-any.whl");
        version.files[0].folder = Some(folder.to_owned());
        version
    };
    let branch = |tag: &str| ArtifactRecord {
        tags: [tag.to_owned()].into(),
        ..with_file(HuggingFace, "a/b", COMMIT, "f")
    };
    for good in [
        branch("refs/pr/1"),
        wheel("packages/a/"),
        with_file(Npm, "@a/b", "1.0.0-rc.1", "b-1.0.0-rc.1.tgz"),
    ] {
        contents(good).unwrap();
    }
    for bad in [
        with_file(HuggingFace, "../pypi", COMMIT, "f"),
        with_file(HuggingFace, "-/host.example", COMMIT, "f"),
        with_file(HuggingFace, "api/models", COMMIT, "f"),
        with_file(HuggingFace, "a/b", "main", "f"),
        with_file(HuggingFace, "a/b", COMMIT, "../../../c/resolve/main/f"),
        with_file(HuggingFace, "a/b", COMMIT, "f\r\nset-cookie: a"),
        branch(".."),
        branch(COMMIT),
        with_file(PyPi, "demo", "1.0", "other-1.0-py3-none-any.whl"),
        wheel("-/host.example/"),
        wheel("%2e%2e/npm/"),
        with_file(Npm, "a/b", "1.0.0", "b-1.0.0.tgz"),
        with_file(Npm, "a", "1.0.0", "a-2.0.0.tgz"),
    ] {
        assert!(matches!(contents(bad.clone()), Err(BundleError::Name(..))), "{bad:?}");
    }
}

#[test]
fn an_image_needs_a_full_name_and_one_of_its_platforms() {
    let manifest =
        json!({ "schemaVersion": 2, "config": descriptor(b"{}"), "layers": [] }).to_string();
    let index = json!({ "schemaVersion": 2, "manifests": [descriptor(b"other"), descriptor(manifest.as_bytes())] });
    let image = |name: &str, has_platform: bool| {
        let mut layout = LayoutWriter::default();
        let root = layout.add_document(index.to_string().into());
        layout.add_document(if has_platform { manifest.clone().into() } else { Vec::new() });
        layout.add_image(name.to_owned(), "a", &root, &AbsentBlobs::default());
        layout.finish().map(|contents| contents.artifacts[0].clone())
    };
    let found = image("host:5000/team/app:3", true).unwrap();
    assert_eq!(
        (&*found.repository, found.tags, found.files.len()),
        ("host:5000/team/app", ["3".to_owned()].into(), 3)
    );
    assert!(matches!(image("team/app:3", false), Err(BundleError::Missing(_))));
    assert!(matches!(image("latest", true), Err(BundleError::Unnamed(_))));
    for name in ["../token:1", "a/b:1?ns=host", &format!("a/b@sha256:{}", "0".repeat(64))] {
        assert!(matches!(image(name, true), Err(BundleError::Name(..))), "{name}");
    }
}

#[test]
fn an_image_has_a_full_name_for_containerd_and_keeps_its_own() {
    for (name, start) in
        [("app", "docker.io/library/"), ("team/app", "docker.io/"), ("a.example/app", "")]
    {
        let mut layout = LayoutWriter::default();
        let root = layout.add_document(manifest_about(None));
        layout.add_image(format!("{name}:1"), "a", &root, &AbsentBlobs::default());
        let contents = layout.finish().unwrap();
        let annotation = format!(r#""io.containerd.image.name":"{start}{name}:1""#);
        assert!(String::from_utf8_lossy(&contents.head()).contains(&annotation), "{name}");
        assert_eq!(contents.artifacts[0].repository, name);
    }
}

fn descriptor(bytes: &[u8]) -> Value {
    json!({ "mediaType": "a", "digest": format!("sha256:{}", BundleBlob::of(bytes).hex), "size": bytes.len() })
}

fn manifest_about(subject: Option<&[u8]>) -> Vec<u8> {
    let config = descriptor(b"{}");
    let subject = subject.map(descriptor);
    json!({ "schemaVersion": 2, "config": config, "layers": [], "subject": subject })
        .to_string()
        .into()
}

#[test]
fn the_unnamed_signatures_of_docker_save_join_their_images() {
    let image = manifest_about(None);
    let attestation = manifest_about(Some(&image));
    let signature = manifest_about(Some(&attestation));
    let stray = manifest_about(Some(b"absent"));
    let about =
        |subject: &[u8]| json!({ "io.containerd.manifest.subject": descriptor(subject)["digest"] });
    let roots = [
        (&signature, about(&attestation)),
        (&attestation, about(&image)),
        (&stray, about(b"absent")),
        (&image, json!({ "io.containerd.image.name": "team/a:1" })),
        (&image, json!({ "io.containerd.image.name": "team/b:1" })),
    ];
    let read_first = |count: usize| {
        let manifests = roots[..count].iter().map(|(bytes, annotations)| {
            let mut root = descriptor(bytes);
            root["annotations"] = annotations.clone();
            root
        });
        let index = json!({ "schemaVersion": 2, "manifests": manifests.collect::<Vec<_>>() });
        BundleContents::read::<BundleError>(
            index.to_string().into(),
            ImportMode::Artifacts,
            |blob| {
                Ok(roots
                    .iter()
                    .map(|root| root.0)
                    .find(|document| BundleBlob::of(document) == *blob)
                    .cloned())
            },
        )
    };
    let images = read_first(5).unwrap().artifacts;
    let found: Vec<_> =
        images.iter().map(|image| (&*image.repository, image.referrers.len())).collect();
    assert_eq!(found, [("team/a", 2), ("team/b", 2)]);
    assert!(matches!(read_first(3), Err(BundleError::Unnamed(_))));
}

#[test]
fn an_update_has_the_files_that_a_partial_bundle_lacks_and_earlier_programs_refuse_it() {
    let whole = model(&["a", "b"].map(|name| (name.to_owned(), name.as_bytes().to_vec())).into());
    let mut partial = whole.clone();
    partial.files[1].blob = None;
    let mut layout = LayoutWriter::default();
    layout.add_artifact(whole.clone()).unwrap();
    let update = layout.finish_since(EarlierFile::all_of(&partial).collect()).unwrap();
    assert_eq!(update.artifacts, [whole]);
    assert_eq!(update.blobs, [BundleBlob::of(b"b")]);
    assert_eq!(update.reused[0].blob, BundleBlob::of(b"a"));
    // They read each entry of the index as a manifest.
    let mut as_manifests =
        update.documents.iter().map(|(hex, document)| ImageParts::read(hex, document));
    assert!(as_manifests.any(|parts| matches!(parts, Err(BundleError::Unknown(_)))));
}

#[test]
fn only_a_later_kind_has_a_media_type_that_earlier_releases_refuse() {
    for (kind, file, media_type) in [
        (RecordKind::Npm, file("a-1.0.0.tgz", b"a", Algorithm::Sha512), "config"),
        (RecordKind::Crates, file("A-1.0.0.crate", b"a", Algorithm::Sha256), "crates"),
    ] {
        let record = artifact(kind, "a", "1.0.0", vec![file]);
        let bundle = contents(record.clone()).unwrap();
        let manifest: Value = serde_json::from_slice(&bundle.documents[0].1).unwrap();
        assert_eq!(
            manifest["config"]["mediaType"],
            format!("application/vnd.straightway.{media_type}.v1+json")
        );
        assert_eq!(bundle.artifacts, [record]);
    }
}

#[test]
fn a_long_list_has_all_files_and_folders() {
    let files = (0..1500).map(|number| (format!("data/{number}"), Vec::new())).collect();
    let question = HubQuery::Tree { folder: String::new(), is_recursive: true };
    let request = HubRequest {
        repository: HubRepository::from_name("org/model"),
        revision: "main".into(),
        question,
    };
    let model = model(&files);
    let list = hub_response(&model, &file_table(&model), &request, None);
    assert_eq!(serde_json::from_str::<Vec<Value>>(list.body()).unwrap().len(), 1501);
}

fn add(page: &mut dyn PackagePage, base: &str, record: &ArtifactRecord) -> bool {
    let file = &record.files[0];
    let tags: Vec<_> = record.tags.iter().map(String::as_str).collect();
    page.add(
        record,
        file,
        format!("{base}{}", record.path_of(file)),
        &tags,
        PageMergeMode::Override,
    )
}

fn json_of(page: &dyn PackagePage) -> Value {
    serde_json::from_str(page.write("+json").unwrap().body()).unwrap()
}

#[test]
fn a_recorded_release_joins_those_that_a_page_has() {
    let mut page = RecordKind::PyPi.rules().page("demo", "simple/demo/").unwrap();
    page.read(br#"<a href="/pypi/f/demo-1.tar.gz#sha256=ab" data-requires-python="&gt;=3" data-yanked data-core-metadata="true">1</a>"#, "");
    let mut wheel = file("demo-2-py3-none-any.whl", b"", Algorithm::Sha256);
    wheel.requires_python = Some("\"><script>".into());
    let release = artifact(RecordKind::PyPi, "demo", "2", vec![wheel]);
    assert_eq!([(); 2].map(|()| add(&mut *page, "/pypi/", &release)), [true, false]);
    page.retain(&mut |link| !link.ends_with(".metadata"));
    let html = page.write("").unwrap().into_body();
    assert!(
        html.contains(r#"#sha256=ab" data-requires-python="&gt;=3" data-yanked="">"#)
            && !html.contains("<script"),
        "{html}"
    );
    let files = &json_of(&*page)["files"];
    assert_eq!(
        (&files[0]["yanked"], &files[1]["url"]),
        (&json!(true), &json!("/pypi/packages/demo-2-py3-none-any.whl"))
    );
    assert!(!page.lists(&ArtifactRecord { index: Some("cpu/".into()), ..release }));
}

#[test]
fn recorded_versions_join_those_that_a_package_has() {
    let rules = RecordKind::Npm.rules();
    let mut page = rules.page("a", "a").unwrap();
    page.read(br#"{"versions":{"1.0.0":{}},"dist-tags":{"latest":"1.0.0"}}"#, "");
    for number in ["1.10.0", "1.9.0"] {
        let files = vec![(format!("a/-/a-{number}.tgz"), file("", b"", Algorithm::Sha512))];
        let entry =
            json!({ "scripts": { "install": "make" }, "dist": { "tarball": "http://other/" } });
        let package = json!({ "dist-tags": { "latest": number }, "versions": { number: entry } });
        let version = artifact(RecordKind::Npm, "a", number, Vec::new());
        let pages = [("a".into(), package.to_string().into())];
        add(&mut *page, "http://node/npm/", &rules.describe(version, files, &pages, &[])[0]);
    }
    let package = json_of(&*page);
    assert_eq!(
        (&package["dist-tags"]["latest"], package["versions"].as_object().unwrap().len()),
        (&json!("1.10.0"), 3)
    );
    let version = &package["versions"]["1.9.0"];
    assert_eq!(
        (&version["dist"]["tarball"], &version["hasInstallScript"]),
        (&json!("http://node/npm/a/-/a-1.9.0.tgz"), &json!(true))
    );
    page.retain(&mut |link| !link.contains("1.10.0"));
    assert_eq!(json_of(&*page)["dist-tags"]["latest"], "1.9.0");
}

#[test]
fn a_version_has_at_most_64_tags() {
    let mut model = model(&[("f".to_owned(), Vec::new())].into());
    model.tags = (0..100).map(|number| format!("a{number}")).chain(["main".into()]).collect();
    let written = contents(model.clone()).unwrap().artifacts.remove(0);
    assert!(written.tags.len() == 64 && written.tags.contains("main"));

    let mut layout = LayoutWriter::default();
    let config = layout.add_document(serde_json::to_vec(&model).unwrap());
    let config = json!({
        "mediaType": "application/vnd.straightway.config.v1+json", "digest": format!("sha256:{}", config.hex), "size": config.len,
    });
    let manifest = json!({ "schemaVersion": 2, "config": config, "layers": [] });
    let root = layout.add_document(manifest.to_string().into());
    layout.add_image("a/b:1".into(), "a", &root, &AbsentBlobs::default());
    assert!(layout.finish().unwrap_err().to_string().contains("more than 64 tags"));
}

#[test]
fn short_bundles_that_would_take_much_memory_are_refused() {
    let packages = |count: usize, bin: Value| {
        let mut layout = LayoutWriter::default();
        for number in 0..count {
            let version = artifact(RecordKind::Npm, "a", &number.to_string(), Vec::new());
            let document = Some([("bin".to_owned(), bin.clone())].into_iter().collect());
            layout.add_artifact(ArtifactRecord { document, ..version }).unwrap();
        }
        layout.finish()
    };
    packages(2, "x".repeat(255 << 10).into()).unwrap();
    let deep = (0..900).map(|number| (format!("{number}/{}f", "a/".repeat(500)), Vec::new()));
    for (refused, reason) in [
        (packages(1, "x".repeat(256 << 10).into()), "256 KiB"),
        (contents(model(&deep.collect())), "folders"),
    ] {
        let error = refused.map(drop).unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}
