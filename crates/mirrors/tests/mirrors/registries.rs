//! The presets of package registries.
use straightway_mirrors::{Origin, PRESETS, find_preset};

use crate::table::{located, preset};

#[test]
fn presets_are_found_by_name_and_have_paths_of_their_own() {
    for kind in PRESETS {
        let about = kind.about();
        assert_eq!(find_preset(&about.name.to_uppercase()), Some(kind));
        assert!(about.path.starts_with('/') && about.path.ends_with('/'));
        assert_eq!(PRESETS.iter().filter(|other| other.about().path == about.path).count(), 1);
    }
    assert!(find_preset("pip").is_none());
}

#[test]
fn a_path_may_name_another_host() {
    for (target, place) in [
        ("-/Files.example/a/b.whl?c", "files.example a/b.whl?c"),
        ("-/localhost%3A81/a", "localhost:81 a"),
        ("-/npm/v1/keys", "-/npm/v1/keys"),
        ("-/%FF./a", "-/%FF./a"),
    ] {
        assert_eq!(located("npm", "index.example", target), place);
    }
    assert_eq!(preset("npm").path_on("files.example", "a"), "-/files.example/a");
}

#[test]
fn no_character_at_any_place_of_a_path_causes_a_panic() {
    let paths = [
        "-/crates/serde/1.0/download",
        "se/rd/serde",
        "@a/b/-/b-1.tgz",
        "a-1-2.tar.gz",
        "a/@v/v1.2.3.zip",
        "a/1/a-1.jar",
        "a.b/c/tags/list",
    ];
    let places = paths.into_iter().flat_map(|path| (0..=path.len()).map(|at| path.split_at(at)));
    for (before, after) in places {
        for odd in ["é", "%C3%A9", "%FF", "%", "/", "-"] {
            let path = format!("{before}{odd}{after}");
            for kind in PRESETS {
                let place =
                    kind.locate(&path, Some(&format!("ns={odd}")), Origin { host: "a", path: "" });
                kind.classify(&place.path, odd);
                kind.family().index_paths(&place.path);
            }
        }
    }
}
