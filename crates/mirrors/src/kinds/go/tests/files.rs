//! What `warm` fetches, and what an offline node lists.
use super::lock::SUMS;
use crate::kinds::go::preset::Go;
use crate::kinds::go::versions::is_pseudo;
use crate::lock::tests::read;
use crate::record::{ArtifactRecord, RecordKind, RecordedFile};
use crate::{
    Algorithm, Digest, FetchStep, IndexInputs, PackageKind as _, PlainFiles as _, Preset as _,
    ReadDocuments, UpstreamLocation, WantedVersion, WrittenDocument,
};

const COMMIT: &str = "v1.3.1-0.20240101000000-0123456789ab";

/// The archive that `warm` takes for `name`, or why it takes none. `documents` are by their paths below the module.
fn archive_for(name: &str, documents: &[(&str, &str)]) -> String {
    let name = format!("go:{name}").parse().unwrap();
    let mut read = ReadDocuments::new();
    loop {
        match Go.plan(&WantedVersion { name: &name, locked: None, index: "/go/" }, &read) {
            Ok(FetchStep::Fetch(plan)) => return plan.files[2].path.clone(),
            Ok(FetchStep::Read(path)) => {
                let found = documents.iter().find(|(end, _)| path == format!("m/{end}"));
                let Some((_, text)) = found else { return format!("no {path}") };
                assert_eq!(read.insert(path, text.as_bytes().to_vec()), None);
            }
            Err(error) => return format!("{error:?}"),
        }
    }
}

#[test]
fn a_name_means_the_version_that_go_would_take() {
    let list =
        ("@v/list", "v1.10.0\nv1.9.0 2024-01-01\nv1.2.0\nv1.11.0-rc1\nv2.0.0+incompatible\n<p>");
    let manifest = |text| ("@v/v1.10.0.mod", text);
    let real = manifest("module m\n\ngo 1.21\n");
    let retracting = manifest("module m\nretract (\n\t[v1.9.0, v1.10.0] // broken\n)\nv1.2.0\n");
    let info = r#"{"Version": "v0.0.0-20240101000000-0123456789ab"}"#;
    for (name, documents, expected) in [
        ("m@v1.0.0", &[][..], "m/@v/v1.0.0.zip"),
        ("m", &[], "no m/@v/list"),
        ("m", &[list, real], "m/@v/v1.10.0.zip"),
        ("m@latest", &[list, manifest("module m\n")], "m/@v/v2.0.0+incompatible.zip"),
        ("m", &[list, retracting], "m/@v/v1.2.0.zip"),
        ("m", &[list, manifest("module m\nretract v1.10.0\n")], "m/@v/v1.9.0.zip"),
        ("m@v1.9", &[list, real], "m/@v/v1.9.0.zip"),
        ("m@v2", &[list, real], "m/@v/v2.0.0+incompatible.zip"),
        ("m@v1.1", &[list, real], "no m/@v/v1.1.info"),
        ("m", &[("@v/list", ""), ("@latest", info)], "m/@v/v0.0.0-20240101000000-"),
        ("m@Main", &[("@v/%21main.info", info)], "m/@v/v0.0.0-20240101000000-"),
        ("m@main", &[("@v/main.info", r#"{"Version": "v1.0.0-/../a"}"#)], "no exact version"),
    ] {
        let found = archive_for(name, documents);
        assert!(found.contains(expected), "{name}: {found}");
    }
}

/// The record that a keep makes of the files at `paths`.
fn record_of(paths: &[String]) -> ArtifactRecord {
    let subject = |path: &str| Go.subject(&UpstreamLocation::from_path(path, None)).unwrap();
    let files = paths.iter().map(|path| {
        let name = subject(path).file.unwrap();
        (path.clone(), RecordedFile::new(name, 1, Digest::zero(Algorithm::Sha256)))
    });
    let first = subject(&paths[0]);
    let record = ArtifactRecord::new(RecordKind::Go, first.repository, first.version.unwrap());
    RecordKind::Go.rules().describe(record, files.collect(), &[], &[]).remove(0)
}

#[test]
fn all_planned_files_of_a_lock_get_into_the_record() {
    let packages = read(SUMS, "/").unwrap().packages;
    let hash_counts = packages.iter().map(|package| {
        let wanted = WantedVersion { name: &package.name, locked: Some(package), index: "/go/" };
        let Ok(FetchStep::Fetch(plan)) = Go.plan(&wanted, &ReadDocuments::new()) else { panic!() };
        let paths: Vec<_> = plan.files.iter().map(|file| file.path.clone()).collect();
        assert!(!paths.concat().contains(['!', 'B']), "go sends %21 and +: {paths:?}");
        let record = record_of(&paths);
        let mut names: Vec<_> = record.files.iter().map(|file| &file.name).collect();
        names.sort();
        assert_eq!(
            (record.name(), names),
            (package.name.to_string(), package.files.keys().collect())
        );
        plan.files.iter().map(|file| file.hashes.len()).collect::<Vec<_>>()
    });
    assert_eq!(hash_counts.collect::<Vec<_>>(), [vec![1, 0, 1], vec![1, 0], vec![0, 0, 1]]);
}

#[test]
fn only_a_version_without_an_archive_may_lack_its_info() {
    let packages = read(SUMS, "/").unwrap().packages;
    let offered = [("v1.0.0.mod", None), ("v1.0.0.zip", None)];
    assert_eq!(packages[1].select_files(&offered), Ok(vec![true, false]));
    assert_eq!(packages[2].select_files(&offered), Err("lacks v1.0.0.info".to_owned()));
}

/// The list of the module `a/B` and the file that stands for its latest version. Each version has the files with these extensions.
fn written(versions: &[(&str, &str)]) -> Option<(String, Option<String>)> {
    let records = versions.iter().map(|(version, extensions)| {
        let paths = extensions.split(' ').map(|it| format!("a/!b/@v/{version}.{it}"));
        record_of(&paths.collect::<Vec<_>>())
    });
    let records: Vec<_> = records.collect();
    let index = Go.written_index("a/%21b/@v/list").unwrap();
    assert_eq!(Go.written_index("a/!b/@latest").as_ref(), Some(&index));
    let inputs = IndexInputs { records: &records, changed_ms: 0, signing_key: None };
    let documents = Go.write(&index, &inputs)?;
    let text_of = |document: &WrittenDocument| match document {
        WrittenDocument::Bytes { body, .. } => String::from_utf8(body.clone()).unwrap(),
        WrittenDocument::File(path) | WrittenDocument::Checksum(path, _) => path.clone(),
    };
    Some((text_of(&documents["a/!b/@v/list"]), documents.get("a/!b/@latest").map(text_of)))
}

#[test]
fn only_versions_that_can_be_built_are_offered() {
    let all = "mod info zip";
    let (list, latest) = written(&[
        ("v1.10.0", all),
        ("v1.9.0", all),
        ("v1.11.0-!r!c", all),
        ("v1.12.0", "mod info"),
        (COMMIT, all),
        ("main", "zip"),
        ("v1.13.0-a%20b", all),
    ])
    .unwrap();
    assert_eq!(list, "v1.9.0\nv1.10.0\nv1.11.0-RC\n");
    assert_eq!(latest.unwrap(), "a/%21b/@v/v1.10.0.info");
    let untagged = Some(format!("a/%21b/@v/{COMMIT}.info"));
    assert_eq!(written(&[(COMMIT, all)]), Some((String::new(), untagged)));
    assert_eq!(written(&[("v1.0.0", "mod info")]), None);
    assert_eq!(written(&[]), None);
    assert_eq!(Go.written_index("a/@v/v1.0.0.info"), None);
}

#[test]
fn an_offline_node_denies_modules_but_not_the_checksum_database() {
    assert!(Go.is_absent_offline("a.example/b/sub/@v/list"));
    for path in ["sumdb/sum.example/supported", "-/sum.example/latest", "tile/8/0/001"] {
        assert!(!Go.is_absent_offline(path), "{path}");
    }
}

#[test]
fn pseudo_versions_rank_below_tags() {
    let pseudo =
        ["v2.0.0-20240101000000-abc+incompatible", "v1.0.0-rc.0.20240101000000-abc", COMMIT];
    assert!(pseudo.into_iter().all(is_pseudo));
    let tagged = ["v1.2.3-20240101000000-abc", "v1.0.0-rc.20240101000000-abc", "v1.0.0-2024-abc"];
    assert!(!tagged.into_iter().any(is_pseudo));
    assert_eq!(
        Go.version_order(&["v1.10.0", COMMIT, "v1.9.0", "main", "v1.0.0-rc1"]),
        [3, 1, 4, 2, 0]
    );
}
