//! An export warns of the attestations that Docker 29 would miss at the other site.
use serde_json::{Value, json};
use straightway_artifacts::commands::ExportRequest;
use straightway_artifacts::warm::{KeepDuration, WarmOptions, WarmTarget};

use crate::node::commands::Bundle;
use crate::scenario::Setup;
use crate::site::Site;
use crate::world::catalog::{MANIFEST_TYPE, sha256};
use crate::world::service::Document;
use crate::{ONE_TEST, offline_site};

const NAME: &str = "docker:shop/app:1";
const TAG_PATH: &str = "/v2/shop/app/manifests/1";
const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";
const AMD: &str = "linux/amd64";
const ARM: &str = "linux/arm64";

/// The paths of a manifest, its configuration and its layer.
type Paths = [String; 3];

/// An image with two platforms, and the connected site that mirrors it.
struct Published {
    site: Site,
    index_path: String,
    images: [Paths; 2],
    attestations: [Paths; 2],
}

#[test]
fn an_export_names_the_pulled_platforms_that_lack_a_part_of_their_attestation() {
    let _alone = ONE_TEST.lock();
    let Published { site, images, attestations, .. } = publish();
    pull(&site, &images[0]);
    // A client has only inspected the other platform.
    pull(&site, &images[1][..2]);
    for path in &attestations[0] {
        assert_eq!(missing_in(&export(&site, false)), [AMD], "before {path}");
        pull(&site, [path]);
    }
    assert_eq!(missing_in(&export(&site, false)), [""; 0]);
    pull(&site, &images[1]);
    assert_eq!(missing_in(&export(&site, false)), [ARM]);
    warm(&site, ARM, None);
    assert_eq!(missing_in(&export(&site, false)), [""; 0]);
}

#[test]
fn an_offline_site_warns_until_a_bundle_brings_the_attestations() {
    let _alone = ONE_TEST.lock();
    let Published { site, index_path, images, attestations } = publish();
    pull(&site, images.iter().flatten());
    let first = export(&site, false);
    assert_eq!(missing_in(&first), [AMD, ARM]);
    let offline = Site::start(offline_site(1)).expect("a node");
    import(&offline, &first);
    for is_kept in [false, true] {
        let bundle = export(&offline, is_kept);
        assert_eq!(missing_in(&bundle), [AMD, ARM]);
        assert!(bundle.warnings[0].contains("at a connected site"), "{:?}", bundle.warnings);
    }
    warm(&site, AMD, None);
    let request = ExportRequest { since: first.files, ..request(false) };
    let exporting = site.machines[0].spawn(|node| async move { node.export_as(request).await });
    import(&offline, &site.finish(exporting).expect("an end").expect("an update"));
    pull(&offline, images[0].iter().chain(&attestations[0]).chain([&index_path]));
    for is_kept in [false, true] {
        assert_eq!(missing_in(&export(&offline, is_kept)), [ARM]);
    }
}

#[test]
fn an_export_of_keeps_misses_an_attestation_that_is_only_cached() {
    let _alone = ONE_TEST.lock();
    let Published { site, images, attestations, .. } = publish();
    pull(&site, &images[0]);
    import(&site, &export(&site, false));
    pull(&site, attestations[0].iter().chain(&images[1]));
    assert_eq!(missing_in(&export(&site, false)), [ARM]);
    let backup = export(&site, true);
    assert_eq!(missing_in(&backup), [AMD]);
    assert!(backup.warnings[0].contains("warm --keep"), "{:?}", backup.warnings);
    warm(&site, AMD, Some(KeepDuration::Forever));
    assert_eq!(missing_in(&export(&site, true)), [""; 0]);
}

/// Starts a site, at which a client has resolved the tag.
fn publish() -> Published {
    let site = Site::start(Setup { is_offline: false, ..offline_site(1) }).expect("a node");
    let put = |folder: &str, media_type: &'static str, content: Value| {
        let document = Document { media_type, bytes: content.to_string().into() };
        let digest = format!("sha256:{}", sha256(&document.bytes));
        let path = format!("/v2/shop/app/{folder}/{digest}");
        let size = document.bytes.len();
        site.service.state().documents.insert(path.clone(), document);
        (path, json!({ "mediaType": media_type, "digest": digest, "size": size }))
    };
    let mut parts = Vec::new();
    let mut add_part = |platform: Value, annotations: Value| {
        let [(config_path, config), (layer_path, layer)] = ["config", "layer"]
            .map(|role| put("blobs", "application/octet-stream", json!({ role: parts.len() })));
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": [layer] });
        let (path, mut part) = put("manifests", MANIFEST_TYPE, manifest);
        part["platform"] = platform;
        part["annotations"] = annotations;
        parts.push(part);
        [path, config_path, layer_path]
    };
    let images = ["amd64", "arm64"].map(|architecture| {
        add_part(json!({ "os": "linux", "architecture": architecture }), json!({}))
    });
    let attestations = images.each_ref().map(|[manifest, ..]| {
        let annotations = json!({ "vnd.docker.reference.digest": manifest.rsplit('/').next() });
        add_part(json!({ "os": "unknown", "architecture": "unknown" }), annotations)
    });
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": parts });
    let (index_path, _) = put("manifests", INDEX_TYPE, index);
    let tagged = site.service.state().documents[&index_path].clone();
    site.service.state().documents.insert(TAG_PATH.to_owned(), tagged);
    pull(&site, [&TAG_PATH.to_owned(), &index_path]);
    Published { site, index_path, images, attestations }
}

fn pull<'a>(site: &Site, paths: impl IntoIterator<Item = &'a String>) {
    for path in paths {
        let target = path.clone();
        let pulling = site.machines[0].spawn(|node| async move { node.download_at(&target).await });
        assert_eq!(site.finish(pulling).expect("an end").map(drop), Ok(()), "{path}");
    }
    site.timeline.rest();
}

/// Runs the command that an export advises, for one of its platforms.
fn warm(site: &Site, platform: &str, time: Option<KeepDuration>) {
    let warning = export(site, time.is_some()).warnings.remove(0);
    let command = warning.split('`').nth(1).expect("a command");
    let name = command.rsplit(' ').next().expect("a name").to_owned();
    let platforms = vec![platform.parse().expect("a platform")];
    let options = WarmOptions { platforms, jobs: 4, ..WarmOptions::default() };
    let warming = site.machines[0].spawn(|node| async move {
        node.warm_with(vec![WarmTarget::read(&name, &*node)?], options, time).await
    });
    site.finish(warming).expect("an end").expect("a warmed image");
}

fn request(is_kept: bool) -> ExportRequest {
    let names = if is_kept { Vec::new() } else { vec![NAME.to_owned()] };
    ExportRequest { names, kept: is_kept, ..ExportRequest::default() }
}

fn export(site: &Site, is_kept: bool) -> Bundle {
    let exporting =
        site.machines[0].spawn(|node| async move { node.export_as(request(is_kept)).await });
    site.finish(exporting).expect("an end").expect("a bundle")
}

fn import(site: &Site, bundle: &Bundle) {
    let bytes = bundle.bytes.clone();
    let importing =
        site.machines[0].spawn(|node| async move { node.import_with_pause(bytes, async {}).await });
    site.finish(importing).expect("an end").expect("an import");
}

/// The platforms that the warnings of an export tell the operator to warm.
fn missing_in(bundle: &Bundle) -> Vec<&str> {
    let lists = bundle.warnings.iter().map(|warning| {
        let mut words = warning.split(' ').skip_while(|word| *word != "--platform");
        words.nth(1).unwrap_or(warning)
    });
    lists.flat_map(|list| list.split(',')).collect()
}
