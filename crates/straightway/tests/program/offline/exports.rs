//! Whole artifacts travel, and `export` says which ones.
use super::{KEEP, rows, second_site, start, warm_each};
use crate::origins::releases::Source::{self, Cpu, Cuda, Hub, Npm, PyPi, Registry};
use crate::origins::site::Site;

#[test]
fn a_warmed_image_has_its_signature_referrers_attestation_and_other_manifests() {
    let (services, reference) = start();
    let [_, signed] = [(); 2].map(|()| services.publish(Registry, "demo"));
    let whole = reference.serves(&signed);
    // Four manifests with two blobs each, the index, and the manifest for arm64. One of them is a referrer.
    assert_eq!((whole.files.len(), whole.fields.len()), (14, 1));
    // The client's look at arm64 leaves the image complete.
    reference.run(&["stat", &signed.versioned()]);
    for flags in [KEEP, &[]] {
        let mut first = Site::connected(&services.routes());
        first.warm(&signed.versioned(), flags);
        let second = second_site(&services, &first.export(&[&signed.versioned()]), flags);
        let third = second_site(&services, &second.export(&[&signed.versioned()]), flags);
        first.go_offline();
        for site in [first, second, third] {
            assert_eq!(site.serves(&signed), whole);
            site.run(&["stat", &signed.versioned()]);
        }
    }
}

#[test]
fn packages_keep_their_paths_and_fields_at_a_mirror_without_a_url() {
    let (services, first) = start();
    // The second wheel lies on another host.
    let releases = [Npm, PyPi, PyPi].map(|source| services.publish(source, "demo"));
    for release in &releases {
        first.warm(&release.versioned(), &[]);
    }
    let mut site = Site::offline("mirror = ['pypi', 'npm']");
    site.run(&["import", &first.export(&["pypi:", "npm:"])]);
    site.restart();
    for release in &releases {
        assert!(site.get(&release.path).body == release.payload(), "{release:?}");
        assert_eq!(site.serves(release), first.serves(release));
    }
}

#[test]
fn warm_takes_a_second_index_and_a_bundle_keeps_the_indexes_apart() {
    for flags in [KEEP, &[]] {
        let (services, mut first) = start();
        let releases = [PyPi, Cpu, Cuda].map(|source| services.publish(source, "torch"));
        let url = format!("http://{}/whl/cpu/", first.node.data);
        for index in [&[][..], &["--index", &url], &["--index", "/whl/cu128/"]] {
            first.warm("pypi:torch", &[index, flags].concat());
        }
        let second = second_site(&services, &first.export(&["pypi:"]), flags);
        first.go_offline();
        for site in [first, second] {
            for release in &releases {
                assert_eq!(site.client().versions(release).unwrap(), [release.version.as_str()]);
                site.serves(release);
            }
        }
    }
}

#[test]
fn a_model_with_all_chosen_files_is_complete() {
    for flags in [KEEP, &[]] {
        let (services, mut first) = start();
        let model = services.publish(Hub, "demo");
        first.warm(&model.artifact(), &[&["--include", "*.json"], flags].concat());
        first.restart();
        let second = second_site(&services, &first.export(&[&model.artifact()]), flags);
        for site in [&first, &second] {
            let rows = rows(site, "huggingface:");
            assert_eq!(rows[0]["complete"], true, "{rows:?}");
        }
        second.client().found("/huggingface/org/demo/resolve/main/config.json").unwrap();
        assert_eq!(second.get(&model.path).status, 504);
    }
}

#[test]
fn export_prints_a_line_for_each_artifact() {
    let (services, site) = start();
    let releases = warm_each(&services, &site, &[]);
    let printed =
        site.run(&[&["export", "-o", "all"][..], &Source::KINDS.map(Source::prefix)].concat());
    for release in releases {
        let lines = printed.lines().filter(|line| line.contains(&release.artifact()));
        assert_eq!(lines.count(), 1, "{}: {printed}", release.artifact());
    }
    // The beginning of a name may be a mistake.
    let printed = site.run(&["export", "-o", "one", "huggingface:org/de"]);
    assert!(printed.contains("huggingface:org/demo"), "{printed}");
}

#[test]
fn export_names_the_artifacts_that_are_incomplete_or_left_out() {
    let (services, site) = start();
    site.serves_as_newest(&services.publish(Hub, "whole"));
    services.publish(Hub, "begun");
    site.client().found("/huggingface/org/begun/resolve/main/config.json").unwrap();
    // Of this image, the node has only the index.
    site.client().newest(&services.publish(Registry, "seen")).unwrap();
    let export = |words: &[&str]| {
        let output = site.try_run(&[&["export", "-o", "bundle"], words].concat());
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let (is_done, error) = export(&["huggingface:org/begun"]);
    assert!(!is_done && error.contains("org/begun") && error.contains("--partial"), "{error}");
    let (is_done, warnings) = export(&["huggingface:", "docker:", "--partial"]);
    let named = ["org/begun", "org/seen", "org/whole"].map(|name| warnings.contains(name));
    assert_eq!((is_done, named), (true, [true, true, false]), "{warnings}");
}
