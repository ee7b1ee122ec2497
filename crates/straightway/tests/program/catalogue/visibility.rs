//! A token learns nothing about the versions that it may not read.
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use straightway_testing::origin::{Origin, Reply};

use super::site::TeamSite;
use crate::origins::pushes::Pipeline;
use crate::origins::releases::{Services, Source};
use crate::origins::service::ANN;
use crate::own_packages::archives::{tarball, wheel};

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

/// A service that sends `files` only to a request with a login or `?token=`, unless they are below `open_paths`.
fn with_login(files: Vec<(String, Vec<u8>)>, open_paths: &'static [&str]) -> Origin {
    Origin::answering(move |asked| {
        let (path, query) = asked.target.split_once('?').unwrap_or((&asked.target, ""));
        let may_read = query.contains("token=")
            || asked.field("authorization").is_some()
            || open_paths.iter().any(|it| path.starts_with(it));
        match files.iter().find(|(other, _)| other == path) {
            Some((_, body)) if may_read => Reply::ok(body.clone()),
            Some(_) if path.starts_with("/v2/") => {
                Reply::status(401).with("www-authenticate: Basic realm=\"r\"")
            }
            _ => Reply::status(404),
        }
    })
}

#[tokio::test]
async fn no_query_refusal_or_open_host_opens_what_a_login_has_fetched() {
    let blob = b"layer".to_vec();
    let digest = format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(&blob)));
    let (name, archive) = wheel("secret", "1.0", "py3-none-any", b"");
    let files_host = with_login(vec![(format!("/3f9a/{name}"), archive)], &["/"]);
    let page = format!("<a href='{}/3f9a/{name}'>{name}</a>", files_host.url());
    let files = vec![
        ("/npm/secret/-/secret-1.0.0.tgz".to_owned(), tarball("secret", "1.0.0", b"").1),
        (format!("/v2/org/secret/blobs/{digest}"), blob),
        ("/simple/secret/".to_owned(), page.into_bytes()),
    ];
    let service = with_login(files, &[]);
    let url = service.url();
    let site = TeamSite::start(&format!(
        "[[route]]\nmirror = 'npm'\norigin = '{url}/npm/'\n[[route]]\nmirror = 'docker'\norigin = '{url}'\n\
         [[route]]\nmirror = 'pypi'\norigin = '{url}/simple/'\nallow_hosts = ['{}']\n",
        files_host.url()
    ));
    let ann = site.client(Some(ANN));
    site.client(None).found("/npm/secret/-/secret-1.0.0.tgz?token=ann").unwrap();
    ann.found(&format!("/v2/org/secret/blobs/{digest}")).unwrap();
    assert!(site.client(None).found(&format!("/v2/any/name/blobs/{digest}")).is_err());
    ann.found("/pypi/simple/secret/").unwrap();
    assert!(site.client(None).found("/pypi/simple/secret/").is_err());
    ann.found(&format!("/pypi/-/{}/3f9a/{name}", files_host.address)).unwrap();
    site.settle();
    let all_names = site.names("admin", "").await;
    assert!(all_names.contains("npm:secret") && all_names.contains("pypi:secret"), "{all_names}");
    assert_eq!(site.names("team", "").await, "");
}

#[tokio::test]
async fn a_name_shows_only_if_its_page_would_reach_the_client() {
    let services = Services::start();
    let routes = services.package_routes();
    let (npm, _) = routes.split_at(routes.rfind("[[route]]").unwrap());
    let python = &routes[npm.len()..];
    let site = TeamSite::start(&format!(
        "private = ['/inner/', '/pypi/']\n{}{npm}deny = ['secret*']\n{npm}path = '/inner/'\n{python}own_names = ['acme-*']\n",
        guest("['/npm/', '/pypi/simple/acme-open', '/pypi/packages/']")
    ));
    for name in ["open", "secret"] {
        let path = services.publish(Source::Npm, name).path.replace("/npm/", "/inner/");
        site.client(Some("Bearer team")).found(&path).unwrap();
        site.import(wheel(&format!("acme-{name}"), "1.0", "py3-none-any", b""), "");
    }
    site.settle();
    assert_eq!(site.names("guest", "").await, "npm:open pypi:acme-open");
    for name in ["npm:secret", "pypi:acme-secret"] {
        assert_unknown(&site, "guest", name).await;
    }
    let row = site.json("guest", "/api/artifacts?name=npm:open").await;
    assert_eq!(
        row["artifacts"][0]["last_pulled_ms"],
        Value::Null,
        "it was pulled at another route"
    );
}
