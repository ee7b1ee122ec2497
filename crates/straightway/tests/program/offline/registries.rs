//! An offline node takes and serves the images of registries that its settings do not list.
use serde_json::json;

use super::{KEEP, rows};
use crate::origins::Reply;
use crate::origins::kinds::sha256;
use crate::origins::publisher::Publisher;
use crate::origins::releases::MANIFEST;
use crate::origins::site::Site;

/// Publishes an image with the tag `1`, and returns the paths of a pull.
fn push_image(registry: &Publisher, name: &str) -> [String; 4] {
    let digest = |body: &str| format!("sha256:{}", sha256(body.as_bytes()));
    let blob = |body: &str| json!({ "mediaType": "text/plain", "digest": digest(body), "size": body.len() });
    let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": blob("{}"), "layers": [blob(name)] }).to_string();
    let responses = [
        ("manifests/1".to_owned(), &*manifest),
        (format!("manifests/{}", digest(&manifest)), &*manifest),
        (format!("blobs/{}", digest("{}")), "{}"),
        (format!("blobs/{}", digest(name)), name),
    ];
    responses.map(|(path, body)| {
        let path = format!("/v2/{name}/{path}");
        let reply = Reply::ok(body.to_owned())
            .with(format!("content-type: {MANIFEST}"))
            .with(format!("docker-content-digest: {}", digest(body)));
        registry.origin.answers(&path, [reply]);
        path
    })
}

/// The requests of docker, containerd and Ollama for a `path` of the owner `gpu` at the registry `host`.
fn spellings(host: &str, path: &str) -> [String; 3] {
    let (_, rest) = path.split_once("/gpu/").unwrap();
    let encoded = host.replace('.', "_").replace(':', "-");
    [
        format!("/v2/{host}/gpu/{rest}"),
        format!("/v2/gpu/{rest}?ns={host}"),
        format!("/v2/_{encoded}__gpu/{rest}"),
    ]
}

#[test]
fn an_unlisted_registry_is_served_offline_in_each_spelling_and_never_asked() {
    let main = Publisher::start();
    let vendor = Publisher::start();
    let address = vendor.origin.address.to_string();
    let images = [
        (&*address, push_image(&vendor, "gpu/app")),
        ("vendor.example", push_image(&main, "vendor.example/gpu/app")),
    ];
    let connected = Site::connected(&format!("{}allow_hosts = ['{address}']", main.routes()));
    for (host, _) in &images {
        connected.warm(&format!("docker:{host}/gpu/app:1"), KEEP);
    }
    let bundle = connected.export(&["--kept"]);
    let requests = vendor.origin.count(|_| true);

    let other_mirror = format!(
        "[[route]]\nmirror = 'docker'\nhost = 'other.example'\norigin = '{}/other'\n",
        main.origin.url()
    );
    let mut site = Site::offline(&(other_mirror + &main.routes()));
    site.run(&["import", &bundle, "--keep", "forever"]);
    site.restart();
    let listed = rows(&site, "docker:");
    assert!(
        listed.len() == 2
            && listed.iter().all(|row| row["complete"] == true && row["kept"] == true),
        "{listed:?}"
    );
    site.run(&["verify", "docker:"]);
    let restored = Site::offline(&main.routes());
    restored.run(&["import", &site.export(&["--kept"])]);
    for (host, paths) in &images {
        for path in paths.iter().flat_map(|path| spellings(host, path)) {
            assert_eq!([site.get(&path).status, restored.get(&path).status], [200; 2], "{path}");
        }
    }
    assert_ne!(site.get("/v2/gpu/app/manifests/1").status, 200);

    site.edit_settings(|settings| settings.replace("offline = true", ""));
    site.restart();
    for path in spellings(&address, "/gpu/app/manifests/2") {
        assert!(site.get(&path).text().contains("add it to allow_hosts"), "{path}");
    }
    assert_eq!(vendor.origin.count(|_| true), requests);
}

#[test]
fn naming_the_origin_of_another_route_does_not_reach_its_images() {
    let main = Publisher::start();
    let private = Publisher::start();
    let address = private.origin.address.to_string();
    let paths = push_image(&private, "gpu/app");
    let connected = Site::connected(&private.routes());
    connected.warm("docker:gpu/app:1", KEEP);
    let route = format!(
        "[[route]]\nmirror = 'docker'\nhost = 'private.example'\norigin = 'https://{address}'\n"
    );
    let site = Site::offline(&(route + &main.routes()));
    let bundle = connected.export(&["--kept"]);
    site.run(&["import", &bundle, "--keep", "forever", "--route", "private.example/v2/"]);
    for path in paths.iter().flat_map(|path| spellings(&address, path)) {
        assert_ne!(site.get(&path).status, 200, "{path}");
    }
}
