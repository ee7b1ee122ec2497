//! `warm` and `export` take a package from the index that its lock names, or say that they do not.
use std::fs;

use serde_json::json;

use crate::lock_files::run;
use crate::mirrors::Setup;
use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply};
use crate::own_packages::archives::{tarball, wheel};

const WHEEL: &str = "demo-1.0-py3-none-any.whl";
const TARBALL: &str = "left/-/left-1.0.0.tgz";
const TEAM: &str = "bytes of the team";
const STRANGER: &str = "bytes of a stranger";

/// A node with a public service and the team's, which have packages of the same names.
struct Site {
    public: Origin,
    team: Origin,
    setup: Setup,
}

impl Site {
    fn start() -> Self {
        let public = service(STRANGER);
        let team = service(TEAM);
        let names = "host = 'cache.example'\npublic_url = 'https://corp.example/cache'\n";
        let setup = Setup::start(&(names.to_owned() + &routes(Some([&public, &team]))), &[]);
        Self { public, team, setup }
    }

    fn save(&self, text: &str) {
        fs::write(self.setup.dir.path().join("lock"), text).unwrap();
    }

    /// Returns whether the bundle has the team's package and the stranger's, and all that the command has printed.
    fn export(&self, words: &str) -> ([bool; 2], String) {
        let printed = run(&self.setup, &format!("export {words} -o bundle.tar"), 0);
        let bundle = fs::read(self.setup.dir.path().join("bundle.tar")).unwrap();
        ([TEAM, STRANGER].map(|body| String::from_utf8_lossy(&bundle).contains(body)), printed)
    }
}

fn service(body: &'static str) -> Origin {
    let origin = Origin::start();
    let dist = json!({ "tarball": format!("{}/js/{TARBALL}", origin.url()) });
    let document = json!({ "name": "left", "versions": { "1.0.0": { "dist": dist } } }).to_string();
    origin.otherwise(move |asked| match &*asked.target {
        "/py/simple/demo/" => Reply::ok(format!("<a href=\"/py/files/{WHEEL}\">{WHEEL}</a>"))
            .with("content-type: text/html"),
        "/js/left" => Reply::ok(document.clone()).with("content-type: application/json"),
        file if file.ends_with(WHEEL) || file.ends_with(TARBALL) => Reply::ok(body),
        _ => Reply::status(404),
    });
    origin
}

fn routes(origins: Option<[&Origin; 2]>) -> String {
    let routes = [
        ("pypi", "pypi", 0, "py"),
        ("pypi", "own", 1, "py"),
        ("npm", "npm", 0, "js"),
        ("npm", "own-js", 1, "js"),
    ];
    let tables = routes.map(|(kind, path, service, folder)| {
        let origin = origins.map(|all| format!("origin = '{}/{folder}/'\n", all[service].url()));
        format!("[[route]]\nmirror = '{kind}'\npath = '/{path}/'\n{}", origin.unwrap_or_default())
    });
    tables.concat()
}

fn requirements(index: &str, body: Option<&str>) -> String {
    let hash = body.map(|body| format!("--hash=sha256:{}", sha256(body.as_bytes())));
    format!("--index-url {index}/simple\ndemo==1.0 {}", hash.unwrap_or_default())
}

/// Locks without hashes in each format that names an index.
fn locks(index: &str, registry: &str) -> [String; 8] {
    let package = "name = 'demo'\nversion = '1.0'";
    let wheels = format!("wheels = [{{ url = '{index}/files/{WHEEL}' }}]");
    let tarball = format!("{registry}/{TARBALL}");
    let entry = json!({ "version": "1.0.0", "resolved": tarball });
    [
        requirements(index, None),
        format!("--extra-index-url {index}/simple\ndemo==1.0"),
        format!(
            "version = 1\nrequires-python = '>=3'\n[[package]]\n{package}\nsource.registry = '{index}/simple'\n{wheels}"
        ),
        format!(
            "lock-version = '1.0'\n[[packages]]\n{package}\nindex = '{index}/simple'\n{wheels}"
        ),
        format!(
            "[[package]]\n{package}\nsource = {{ type = 'legacy', url = '{index}/simple' }}\n[metadata]\nlock-version = '2.0'"
        ),
        json!({ "lockfileVersion": 3, "packages": { "node_modules/left": entry } }).to_string(),
        format!(
            "lockfileVersion: '6.0'\npackages:\n  /left@1.0.0:\n    resolution: {{tarball: '{tarball}'}}\n"
        ),
        format!("left@^1:\n  version \"1.0.0\"\n  resolved \"{tarball}\"\n"),
    ]
}

#[test]
fn a_second_index_is_found_by_each_of_its_names() {
    let site = Site::start();
    let at_node = |node: &str| locks(&format!("{node}/own"), &format!("{node}/own-js"));
    let origin = site.team.url();
    let without_index = format!(
        "lock-version = '1.0'\n[[packages]]\nname = 'demo'\nwheels = [{{ url = 'https://cache.example/own/files/{WHEEL}' }}]"
    );
    let known = at_node("https://cache.example:8443")
        .into_iter()
        .chain(locks(&format!("{origin}/py"), &format!("{origin}/js")))
        .chain(
            ["https://corp.example/cache/own", "http://localhost/own"]
                .map(|index| requirements(index, None)),
        )
        .chain([without_index]);
    for lock in known {
        site.save(&lock);
        let printed = run(&site.setup, "warm -f lock --keep forever", 0);
        assert!(!printed.contains("the lock names"), "{lock}: {printed}");
    }
    site.save(&requirements("https://site.example/ingress/own", None));
    assert!(run(&site.setup, "warm -f lock", 0).contains("was looked up in /own/simple/"));
    assert_eq!(site.export("--kept").0, [true, false]);
    assert_eq!(
        site.public.count(|asked| asked.target.contains("demo") || asked.target.contains("left")),
        0
    );
}

#[test]
fn an_unknown_index_needs_hashes_or_a_flag() {
    let site = Site::start();
    let unknown = "https://me:s3cret@git.example/packages";
    let (with_extra_index, others): (Vec<_>, Vec<_>) =
        locks(&format!("{unknown}/pypi"), &format!("{unknown}/npm"))
            .into_iter()
            .partition(|lock| lock.starts_with("--extra-index-url"));
    for lock in others {
        site.save(&lock);
        let printed = run(&site.setup, "warm -f lock --keep forever", 1);
        assert!(
            printed.contains("git.example") && printed.contains("--index"),
            "{lock}: {printed}"
        );
        assert!(!printed.contains("s3cret"), "{printed}");
        let printed = run(&site.setup, "warm -f lock --index /own/simple/ --index /own-js/", 0);
        assert!(!printed.contains("the lock names"), "{lock}: {printed}");
    }
    assert_eq!(
        site.public.count(|asked| asked.target.contains("demo") || asked.target.contains("left")),
        0
    );
    site.save(&with_extra_index[0]);
    let printed = run(&site.setup, "warm -f lock", 0);
    assert!(printed.contains("may be another package of the same name"), "{printed}");
    site.save(&requirements(unknown, Some(STRANGER)));
    assert!(run(&site.setup, "warm -f lock", 0).contains("was looked up in /pypi/simple/"));
    site.save(&requirements(unknown, Some(TEAM)));
    assert!(run(&site.setup, "warm -f lock", 1).contains("another hash"));
}

#[test]
fn an_export_leaves_out_the_namesake_that_another_mirror_has() {
    let site = Site::start();
    run(&site.setup, "warm pypi:demo", 0);
    site.save(&requirements("https://cache.example/own", None));
    assert!(run(&site.setup, "export -f lock -o bundle.tar", 1).contains("is not stored"));
    run(&site.setup, "warm -f lock", 0);
    assert_eq!(site.export("-f lock").0, [true, false]);
    site.save("--extra-index-url https://cache.example/own/simple\ndemo==1.0");
    assert_eq!(site.export("-f lock").0, [true, false]);
    site.save(&requirements("https://git.example", None));
    let (_, printed) = site.export("-f lock");
    assert!(printed.contains("which may be a stranger's"), "{printed}");
}

#[test]
fn an_offline_site_keeps_and_releases_a_lock_with_a_second_index() {
    let site = Site::start();
    let offline = Setup::start(&routes(None), &["--offline"]);
    let by_origin = requirements(&format!("{}/py", site.team.url()), Some(TEAM));
    site.save(&by_origin);
    run(&site.setup, "warm -f lock", 0);
    site.export("-f lock");
    fs::copy(site.setup.dir.path().join("bundle.tar"), offline.dir.path().join("bundle.tar"))
        .unwrap();
    run(&offline, "import bundle.tar", 0);
    for lock in [by_origin, requirements("https://cache.example:8443/own", None)] {
        fs::write(offline.dir.path().join("lock"), lock).unwrap();
        assert!(run(&offline, "warm -f lock --keep forever", 0).contains("is kept"));
        assert!(run(&offline, "warm -f lock --keep 0", 0).contains("is released"));
    }
}

#[test]
fn a_lock_with_own_packages_is_warmed_kept_and_exported() {
    let site = Site::start();
    site.setup.reload(&format!(
        "host = 'cache.example'\npublic_url = 'https://corp.example/cache'\n{}",
        routes(Some([&site.public, &site.team])).replace("path =", "own_names = ['acme']\npath =")
    ));
    let own_wheel = wheel("acme", "1.0", "py3-none-any", b"own");
    let hash = sha256(&own_wheel.1);
    for (name, bytes) in [own_wheel, tarball("acme", "1.0.0", b"own")] {
        fs::write(site.setup.dir.path().join(&name), bytes).unwrap();
        run(&site.setup, &format!("import {name}"), 0);
    }
    let packages = json!({
        "node_modules/acme": { "version": "1.0.0", "resolved": "https://cache.example/npm/acme/-/acme-1.0.0.tgz" },
        "node_modules/left": { "version": "1.0.0" },
    });
    for lock in [
        format!("-i https://cache.example/pypi/simple\nacme==1.0 --hash=sha256:{hash}\ndemo==1.0"),
        json!({ "lockfileVersion": 3, "packages": packages }).to_string(),
    ] {
        site.save(&lock);
        run(&site.setup, "warm -f lock", 0);
        run(&site.setup, "warm -f lock --keep 30d", 0);
        assert!(site.export("-f lock").1.contains(":acme"));
        assert!(run(&site.setup, "warm -f lock --keep 0", 0).contains("stays kept"));
    }
    assert_eq!(site.public.count(|asked| asked.target.contains("acme")), 0);
}
