//! What holds for every kind of package. A new kind joins [`SAMPLES`], and each test runs for it as soon as it has that ability.
use straightway_mirrors::{
    ArtifactName, IndexEntry, PRESETS, PackageKind, ReleaseRules, ReleaseTable, RequestedArtifact,
    SelectError, UpstreamLocation, WantedVersion,
};

use crate::table::{filled, preset};

/// Version 1.0.0 of one package.
struct Sample {
    kind: &'static str,
    file: &'static str,
    /// The path and the text of an index that lists the file, if the node can read one.
    index: Option<(&'static str, &'static str)>,
}

const SAMPLES: [Sample; 8] = [
    Sample { kind: "github", file: "o/a/releases/download/v1.0.0/a.zip", index: None },
    Sample {
        kind: "pypi",
        file: "packages/a-1.0.0.tar.gz",
        index: Some(("simple/a/", "<a href='/packages/a-1.0.0.tar.gz#sha256={64}'>a</a>")),
    },
    Sample {
        kind: "npm",
        file: "a/-/a-1.0.0.tgz",
        index: Some((
            "a",
            r#"{"dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": {"dist": {"tarball": "/a/-/a-1.0.0.tgz", "shasum": "{40}"}}}}"#,
        )),
    },
    Sample {
        kind: "crates",
        file: "-/crates/a/1.0.0/download",
        index: Some(("1/a", r#"{"name": "a", "vers": "1.0.0", "cksum": "{64}"}"#)),
    },
    Sample { kind: "go", file: "example.com/a/@v/v1.0.0.zip", index: None },
    Sample {
        kind: "maven",
        file: "g/a/1.0.0/a-1.0.0.jar",
        index: Some(("g/a/1.0.0/a-1.0.0.jar.sha1", "{40}")),
    },
    Sample { kind: "conda", file: "c/noarch/a-1.0.0-0.conda", index: None },
    Sample {
        kind: "apt",
        file: "pool/a_1.0.0_all.deb",
        index: Some((
            "dists/s/main/binary-all/Packages",
            "Filename: pool/a_1.0.0_all.deb\nSHA256: {64}\n",
        )),
    },
];

impl Sample {
    fn kind(&self) -> &'static dyn PackageKind {
        preset(self.kind).family().package().unwrap()
    }

    fn subject(&self) -> RequestedArtifact {
        let place = UpstreamLocation { host: None, path: self.file.to_owned(), query: None };
        self.kind().subject(&place).unwrap()
    }

    fn name(&self, version: &str) -> ArtifactName {
        format!("{}:{}@{version}", self.kind, self.subject().repository).parse().unwrap()
    }

    /// Reads `text` in place of the index, in pieces of `step` bytes.
    fn table_of(&self, text: &str, step: usize) -> ReleaseTable {
        let mut reader = self.kind().index_reader(self.index.unwrap().0).unwrap();
        filled(text).as_bytes().chunks(step).for_each(|piece| reader.feed(piece));
        reader.finish().unwrap()
    }

    fn table(&self) -> ReleaseTable {
        self.table_of(self.index.unwrap().1, usize::MAX)
    }
}

/// The samples of the kinds that have an ability. At least two have each.
fn samples_with(has_ability: impl Fn(&Sample) -> bool) -> Vec<&'static Sample> {
    let samples: Vec<_> = SAMPLES.iter().filter(|sample| has_ability(sample)).collect();
    assert!(samples.len() >= 2);
    samples
}

#[test]
fn every_kind_has_a_sample() {
    let kinds = PRESETS.iter().filter_map(|preset| preset.family().package());
    let names: Vec<_> = kinds.map(|kind| kind.about().name).collect();
    assert_eq!(names, SAMPLES.map(|sample| sample.kind));
}

#[test]
fn the_path_of_a_file_names_its_version() {
    for sample in &SAMPLES {
        let RequestedArtifact { repository, version, file } = sample.subject();
        let version = version.unwrap();
        assert!(version.contains("1.0.0") && file.is_some(), "{}", sample.kind);
        assert!(sample.kind().classify(sample.file, "").is_some(), "{}", sample.kind);
        let name = sample.name(&version);
        assert_eq!((name.repository, name.version), (repository, Some(version)));
    }
}

#[test]
fn an_index_gives_the_digest_of_its_file_in_any_pieces_and_a_login_page_gives_none() {
    for sample in samples_with(|sample| sample.index.is_some()) {
        let (index, text) = sample.index.unwrap();
        let digest_in = |text, step| {
            let search = sample.kind().search_in(index, sample.file, &format!("/{}", sample.file));
            let mut entry = IndexEntry::default();
            search.unwrap().run(&sample.table_of(text, step), &mut entry);
            entry.digest
        };
        for step in [1, 7, usize::MAX] {
            assert!(
                filled(text).contains(&digest_in(text, step).unwrap().hex()),
                "{}",
                sample.kind
            );
        }
        assert_eq!(digest_in("<a href='/sign-in'>Sign in</a>", 7), None, "{}", sample.kind);
    }
}

#[test]
fn a_kind_that_is_kept_selects_its_file_by_the_version_or_by_default() {
    for sample in samples_with(|sample| sample.kind().page_of("a").is_some()) {
        let kind = sample.kind();
        let page = kind.page_of(&sample.subject().repository).unwrap().path;
        assert_eq!(
            format!("{}{page}", kind.index_folder().unwrap_or_default()),
            sample.index.unwrap().0
        );
        let select = |name| {
            kind.select(&WantedVersion { name: &name, locked: None, index: "/" }, &sample.table())
        };
        for name in [sample.name("1.0.0"), ArtifactName { version: None, ..sample.name("1.0.0") }] {
            let selection = select(name).unwrap();
            let links: Vec<_> = selection.files.iter().map(|file| &file.link[1..]).collect();
            assert_eq!((&*selection.version, links), ("1.0.0", vec![sample.file]));
        }
        let absent = select(sample.name("2.0.0"));
        assert!(
            matches!(absent, Err(SelectError::NotInIndex(_) | SelectError::Unusable { .. })),
            "{absent:?}"
        );
        assert_eq!(
            kind.version_order(&["1.10.0", "2.0.0-rc1", "1.9.0"]),
            [1, 2, 0],
            "{}",
            sample.kind
        );
    }
}

#[test]
fn only_its_own_page_withdraws_the_file_of_a_kind_that_is_kept() {
    for sample in samples_with(|sample| sample.kind().page_of("a").is_some()) {
        let file = sample.subject().file.unwrap();
        let text = sample.index.unwrap().1;
        for (text, expected) in [
            (text, Some(false)),
            (&text.replace("1.0.0", "2.0.0"), Some(true)),
            ("<a href='/sign-in'>Sign in</a>", None),
            (r#"{"error": "sign in"}"#, None),
            ("", None),
        ] {
            let table = sample.table_of(text, 7);
            assert_eq!(table.omits("1.0.0", &file), expected, "{}: {text}", sample.kind);
            assert_eq!(table.names_package, expected.is_some(), "{}: {text}", sample.kind);
        }
    }
}

#[test]
fn the_rules_judge_a_file_by_the_entry_that_its_page_has() {
    for sample in
        samples_with(|sample| sample.kind().release_rules().is_some_and(ReleaseRules::has_dates))
    {
        let rules = sample.kind().release_rules().unwrap();
        let subject = sample.subject();
        let entry = rules.role_of(sample.file, &subject, false).entry.unwrap();
        assert_eq!(Vec::from_iter(sample.table().names()), [&entry]);
        assert_eq!(rules.version_of(&entry, &subject.repository), subject.version);
    }
}
