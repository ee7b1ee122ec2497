//! A token learns nothing about the versions that it may not read.
use serde_json::{Value, json};
use straightway_testing::origin::{Origin, Reply};

use super::site::TeamSite;
use crate::origins::pushes::Pipeline;
use crate::origins::releases::{Services, Source};
use crate::origins::service::ANN;
use crate::own_packages::archives::tarball;

const ENDPOINTS: [&str; 5] = [
    "/api/artifacts?name=",
    "/api/artifacts?files=true&name=",
    "/api/catalogue/versions?name=",
    "/api/catalogue/version?name=",
    "/api/catalogue/description?name=",
];

fn guest(paths: &str) -> String {
    format!("[[token]]\nfile = 'guest.token'\naccess = 'write'\npath = {paths}\n")
}

/// Checks that `token` gets the same answers about `name` as about a name that the node has never seen.
async fn assert_unknown(site: &TeamSite, token: &str, name: &str) {
    let unknown = name.replace("secret", "absent");
    for endpoint in ENDPOINTS {
        let (status, text) = site.ask(token, &format!("{endpoint}{name}")).await;
        let expected = site.ask(token, &format!("{endpoint}{unknown}")).await;
        assert_eq!((status, text.replace("secret", "absent")), expected, "{endpoint}{name}");
        assert_ne!(status, 403);
    }
}

#[tokio::test]
async fn nothing_shows_that_came_with_a_login() {
    let services = Services::start();
    let site = TeamSite::start(&services.routes());
    let public = Source::KINDS.map(|source| services.publish(source, "open"));
    for release in &public {
        site.client(None).pull_newest(release).unwrap();
    }
    site.settle();
    let public_rows = site.json("admin", "/api/catalogue").await;
    assert_eq!(public_rows["total"], 4);

    let gated = services.publish(Source::Hub, "secret-gated");
    let list = format!("{}/tree/{}?recursive=true&expand=false", gated.name, gated.version);
    site.client(None).found(&format!("/huggingface/api/models/{list}")).unwrap();
    site.settle();
    assert_eq!(site.names("admin", "search=gated").await, gated.artifact());
    assert_eq!(site.names("team", "search=gated").await, "", "only its list is public");

    services.admit_only(&[ANN]);
    let secrets = Source::KINDS.map(|source| services.publish(source, "secret"));
    let later = [Source::Hub, Source::Registry, Source::Npm].map(|it| services.publish(it, "open"));
    for release in secrets.iter().chain(&later) {
        site.client(Some(ANN)).pull_newest(release).unwrap();
    }
    let image = secrets[1].versioned();
    site.run(
        "admin",
        &format!("warm {image} --platform linux/amd64 --keep 1h --login-file ann.login"),
    );
    site.settle();
    assert_eq!(site.json("admin", "/api/catalogue").await["total"], 9);

    let sums = |page: &Value| {
        let rows = page["names"].as_array().unwrap().iter();
        let rows = rows.map(|row| json!([row["name"], row["versions"], row["stored_bytes"]]));
        json!([rows.collect::<Vec<_>>(), page["kinds"], page["versions"]])
    };
    assert_eq!(sums(&site.json("team", "/api/catalogue").await), sums(&public_rows));
    for release in &secrets {
        assert_unknown(&site, "team", &release.artifact()).await;
        assert_unknown(&site, "team", &release.versioned()).await;
    }
    let row = site.json("admin", &format!("/api/artifacts?name={image}")).await;
    let digits = &row["artifacts"][0]["revision"].as_str().unwrap()[7..19];
    assert_unknown(&site, "team", &format!("docker:org/secret@{digits}")).await;
    for line in ["ls", "ls npm:", "stat npm:open"] {
        let text = site.run("team", line);
        assert!(text.contains("npm:open") && !text.contains("secret"), "{line}: {text}");
    }
    let path = "/api/artifacts?files=true&name=npm:open";
    assert!(site.ask("admin", path).await.1.contains("127.0.0.1"));
    assert!(!site.ask("team", path).await.1.contains("127.0.0.1"), "no clients");
}

#[tokio::test]
async fn kept_and_imported_versions_show_as_they_do_to_an_admin() {
    let services = Services::start();
    let site = TeamSite::start(&services.routes());
    let offline = TeamSite::start(&format!("offline = true\n{}", services.routes()));
    for source in Source::KINDS {
        let name = services.publish(source, "open").artifact();
        site.run("admin", &format!("warm {name} --platform linux/amd64 --keep forever"));
    }
    let bundle = offline.dir.path().join("all.tar");
    site.run("admin", &format!("export --kept -o {}", bundle.display()));
    offline.run("admin", "import all.tar");
    for site in [site, offline] {
        let rows = site.json("admin", "/api/catalogue").await;
        assert_eq!(rows["total"], 4);
        assert_eq!(site.json("team", "/api/catalogue").await, rows);
    }
}

#[tokio::test]
async fn a_token_sees_the_own_names_below_its_paths() {
    let service = Origin::answering(|_| Reply::status(404));
    let settings = |more: &str| {
        let routes =
            [("npm", "'@acme/*', '@secret/*'"), ("docker", "'*/app'"), ("huggingface", "")];
        let routes = routes.map(|(kind, names)| {
            let origin = service.url();
            format!("[[route]]\nmirror = '{kind}'\norigin = '{origin}/{kind}'\nown_names = [{names}]\n{more}\n")
        });
        guest("['/npm/@acme/', '/v2/acme/']") + &routes.concat().replace("own_names = []", "")
    };
    let site = TeamSite::start(&settings(""));
    for owner in ["acme", "secret"] {
        site.import(tarball(&format!("@{owner}/ui"), "1.0.0", b""), "");
        let node = [site.listener("data http")];
        Pipeline::new(&node, &format!("{owner}/app"), Some("admin")).push("1", owner.as_bytes());
    }
    site.import_model("secret/m", "text");
    let rows = site.json("admin", "/api/catalogue").await;
    assert_eq!(site.json("team", "/api/catalogue").await, rows);
    assert_eq!(site.names("guest", "").await, "docker:acme/app npm:@acme/ui");
    assert_eq!(site.names("guest", "search=secret").await, "");
    for name in ["npm:@secret/ui", "docker:secret/app:1", "huggingface:secret/m"] {
        assert_unknown(&site, "guest", name).await;
    }
    let details = site.json("guest", "/api/catalogue/version?name=npm:@acme/ui").await;
    assert_eq!((&details["holds"], &details["mirror"]["origin"]), (&json!([]), &json!("")));
    let resolved = site.json("guest", "/api/resolve?kind=npm").await;
    assert_eq!(resolved, json!({ "paths": ["/npm/"], "keys": [] }));
    assert!(!site.ask("guest", "/api/catalogue/setup").await.1.contains("huggingface"));

    // The files stay under the keys that the routes had without credentials.
    site.reload(&settings("credentials_file = 'ann.login'"));
    assert_eq!(site.json("team", "/api/catalogue").await, rows);
    site.reload(&settings("allow_clients = ['192.0.2.0/24']"));
    assert_eq!(site.names("team", "").await, "");
}

#[tokio::test]
async fn a_route_to_the_same_origin_shows_nothing_of_a_private_one() {
    let services = Services::start();
    let routes = services.package_routes();
    let (npm, _) = routes.split_at(routes.rfind("[[route]]").unwrap());
    let settings = |first_route: &str| {
        format!(
            "private = ['/inner/', '/plain/']\n{}{first_route}\
             {npm}path = '/inner/'\nown_names = ['@secret/*']\ncredentials_file = 'ann.login'\n\
             {npm}path = '/plain/'\nown_names = ['secret-*']\n",
            guest("'/npm/'")
        )
    };
    let site = TeamSite::start(&settings(""));
    site.import(tarball("@secret/ui", "1.0.0", b""), "--route /inner/");
    site.import(tarball("secret-ui", "1.0.0", b""), "--route /plain/");
    site.reload(&settings(npm));
    site.client(None).pull(&services.publish(Source::Npm, "open")).unwrap();
    let path = services.publish(Source::Npm, "secret").path.replace("/npm/", "/inner/");
    site.client(Some("Bearer team")).found(&path).unwrap();
    site.settle();
    assert_eq!(site.names("team", "").await, "npm:@secret/ui npm:open npm:secret npm:secret-ui");
    assert_eq!(site.names("team", "own=true").await, "npm:@secret/ui npm:secret-ui");
    assert_eq!(site.names("guest", "").await, "npm:open");
}
