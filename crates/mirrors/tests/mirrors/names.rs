//! Names in commands, and the subjects of requests.
use proptest::prelude::*;
use straightway_mirrors::{ArtifactName, NameError, PRESETS, UpstreamLocation, find_preset};

fn subject(kind: &str, path: &str) -> Option<String> {
    let (host, path) = path.split_once(' ').map_or((None, path), |(host, path)| (Some(host), path));
    let place =
        UpstreamLocation { host: host.map(str::to_owned), path: path.to_owned(), query: None };
    let subject = find_preset(kind)?.subject(&place)?;
    let rest = [subject.version, subject.file].map(|part| part.unwrap_or("-".into()));
    Some(format!("{} {}", subject.repository, rest.join(" ")))
}

#[test]
fn each_path_of_a_repository_has_it_as_its_subject() {
    let digest = format!("sha256:{}", "a".repeat(64));
    for (kind, path, expected) in [
        ("huggingface", "Org/M/resolve/refs%2Fpr%2F1/a/b%20c", Some("org/m refs/pr/1 a/b c")),
        ("huggingface", "gpt2/resolve/main/f", Some("gpt2 main f")),
        ("huggingface", "a/resolve/resolve/main/f", Some("a/resolve main f")),
        ("huggingface", "datasets/a/b/raw/main/f", Some("datasets/a/b - -")),
        ("huggingface", "a/b.git/info/lfs/objects/batch", Some("a/b - -")),
        ("huggingface", "gpt2.git/info/refs", Some("gpt2 - -")),
        ("huggingface", "api/models/a/b", Some("a/b - -")),
        ("huggingface", "api/models/a/b/tree/v1/folder", Some("a/b v1 -")),
        ("huggingface", "api/models/gpt2/revision/main", Some("gpt2 main -")),
        ("huggingface", "api/datasets/a/b/xet-read-token/main", Some("datasets/a/b - -")),
        ("huggingface", "api/whoami-v2", None),
        ("huggingface", "", None),
        ("github", "Org/R/releases/download/a/v1/f", Some("org/r a/v1 f")),
        ("github", "a/b/archive/refs/tags/v1.tar.gz", Some("a/b v1 archive/refs/tags/v1.tar.gz")),
        ("crates", "-/crates/Ab/1.0.0/download", Some("ab 1.0.0 Ab-1.0.0.crate")),
        ("crates", "3/a/abc", Some("abc - -")),
        ("crates", "config.json", None),
        ("go", "a.b/%21c/@v/v1.0.0.zip", Some("a.b/C v1.0.0 v1.0.0.zip")),
        ("go", "a.b/c/@v/v1.0.0-!r.mod", Some("a.b/c v1.0.0-R v1.0.0-!r.mod")),
        ("go", "a.b/c/@v/main.info", Some("a.b/c main -")),
        ("go", "a.b/c/@latest", Some("a.b/c - -")),
        ("maven", "a/b/c/1.0/c-1.0.jar", Some("a.b:c 1.0 c-1.0.jar")),
        ("maven", "a/b/c/1.0/c-1.0.jar.sha1", Some("a.b:c 1.0 -")),
        ("maven", "a/b/c/1.0/c-1.0.jar.asc", Some("a.b:c 1.0 c-1.0.jar.asc")),
        ("maven", "a/b/c/maven-metadata.xml", None),
        ("conda", "forge/noarch/a-b-1.0-0.conda", Some("forge/a-b 1.0 noarch/a-b-1.0-0.conda")),
        ("apt", "pool/g/g%2b%2b_1.0-1_all.deb", Some("g++ 1.0-1 g++_1.0-1_all.deb")),
        ("apt", "pool/a/a_1.0.orig.tar.gz", Some("a 1.0 a_1.0.orig.tar.gz")),
        ("apt", "dists/a/main/i18n/Translation-pt_BR.xz", None),
        ("docker", "a/b/manifests/3", Some("a/b 3 -")),
        ("docker", &format!("h.x a/blobs/{digest}"), Some(&format!("h.x/a - {digest}"))),
        ("docker", "a/tags/list", Some("a - -")),
        ("docker", "token", None),
        ("pypi", "simple/A_b/", Some("a-b - -")),
        (
            "pypi",
            "h.x p/A_b-1.0%2Bcu-py3-none-any.whl",
            Some("a-b 1.0+cu A_b-1.0+cu-py3-none-any.whl"),
        ),
        ("pypi", "p/a-1.0-py3-none-any.whl.metadata", Some("a 1.0 -")),
        ("pypi", "p/a-2to3-1.0-1.tar.gz", Some("a-2to3 1.0-1 a-2to3-1.0-1.tar.gz")),
        ("pypi", "pypi/a/2/json", Some("a 2 -")),
        ("pypi", "simple/", None),
        ("npm", "@s%2fa", Some("@s/a - -")),
        ("npm", "a/1.0.0", Some("a 1.0.0 -")),
        ("npm", "@s/a/-/a-1.0.0.tgz", Some("@s/a 1.0.0 a-1.0.0.tgz")),
        ("npm", "-/package/a/dist-tags", Some("a - -")),
        ("npm", "-/v1/search", None),
    ] {
        assert_eq!(subject(kind, path).as_deref(), expected, "{path}");
    }
}

#[test]
fn names_are_read_as_the_clients_of_their_services_write_them() {
    let digest = format!("sha256:{}", "a".repeat(64));
    for (typed, expected) in [
        ("HuggingFace:datasets/A/b@refs/pr/1", "huggingface:datasets/A/b@refs/pr/1"),
        ("docker://docker.io/alpine:3", "docker:alpine:3"),
        ("docker:Host:5000/a/b", "docker:host:5000/a/b"),
        (&format!("docker:h.x/a:1@{digest}"), &format!("docker:h.x/a@{digest}")),
        ("pypi:A_b==1.0", "pypi:a-b@1.0"),
        ("npm:@s/a@1.0.0", "npm:@s/a@1.0.0"),
    ] {
        assert_eq!(typed.parse::<ArtifactName>().expect(typed).to_string(), expected);
    }
    let model: ArtifactName = "ollama:m:1".parse().expect("a model");
    assert!(model.to_string().ends_with("/library/m:1"), "{model}");
    for typed in [
        "huggingface:",
        "huggingface:a/..",
        "huggingface:a/b@",
        "docker:a:",
        "docker:a@sha256:1",
        "docker:/a",
        "npm:a/b",
        "pypi:a b",
    ] {
        assert!(
            matches!(typed.parse::<ArtifactName>(), Err(NameError::Malformed { .. })),
            "{typed}"
        );
    }
    assert_eq!("http://a/b".parse::<ArtifactName>(), Err(NameError::NoKind));
}

#[test]
fn a_beginning_selects_several_and_a_name_one() {
    for (typed, repository, as_beginning, as_name) in [
        ("huggingface:", "a/b", true, false),
        ("huggingface:A/", "a/b", true, false),
        ("huggingface:A/B", "a/b", true, true),
        ("huggingface:a/b", "a/bc", true, false),
        ("huggingface:a/b@main", "a/bc", false, false),
        ("docker:alpine", "library/alpine", true, true),
        ("docker:alp", "library/alpine", true, false),
        ("docker:alpine", "other/alpine", false, false),
        ("pypi:A_", "a-b", true, false),
        ("pypi:a-", "ab", false, false),
        ("npm:@s", "@s/a", true, false),
    ] {
        assert_eq!(
            ArtifactName::parse_prefix(typed).expect(typed).selects(repository),
            as_beginning,
            "{typed}"
        );
        assert_eq!(
            typed.parse::<ArtifactName>().is_ok_and(|name| name.selects(repository)),
            as_name,
            "{typed}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_read_without_a_panic_and_a_name_is_written_as_it_is_read(
        kind in 0..PRESETS.len(),
        text in "(api/|models/|resolve|\\.git|\\.whl|%2F|==|[a1/@:é.-]){0,10}",
    ) {
        let preset = PRESETS[kind];
        preset.subject(&UpstreamLocation { host: None, path: text.clone(), query: None });
        let typed = format!("{}:{text}", preset.about().name);
        let _ = ArtifactName::parse_prefix(&typed);
        if let Ok(name) = typed.parse::<ArtifactName>() {
            prop_assert_eq!(name.to_string().parse::<ArtifactName>(), Ok(name));
        }
    }
}
