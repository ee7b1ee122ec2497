//! Each kind refuses a denied version on every ordinary way to it, and serves the others there. A new kind joins [`SAMPLES`].
use straightway_mirrors::PRESETS;

use super::{health_of_rules, route};
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};

/// In paths, `%` stands for what tells the denied version from another.
struct Sample {
    kind: &'static str,
    /// Each of them denies the version in another spelling.
    rules: &'static [&'static str],
    /// The usual path, then that below folders of the origin, then further addresses.
    paths: &'static [&'static str],
    /// A file of another package whose name ends like the denied one.
    namesake: &'static str,
}

const DENIED: &str = "1";
const ALLOWED: &str = "2";

const SAMPLES: [Sample; 10] = [
    Sample {
        kind: "huggingface",
        rules: &["Acme/M1"],
        paths: &["acme/m%/resolve/main/f", "api-proxy/hub/team/acme/m%/resolve/main/f"],
        namesake: "other/m1/resolve/main/acme/m1/resolve/main/f",
    },
    Sample {
        kind: "docker",
        rules: &[
            "m@sha256:1111111111111111111111111111111111111111111111111111111111111111",
            "docker:library/m:3@SHA256:1111111111111111111111111111111111111111111111111111111111111111",
        ],
        paths: &[
            "library/m/manifests/sha256:%111111111111111111111111111111111111111111111111111111111111111",
            "hub/library/m/manifests/sha256:%111111111111111111111111111111111111111111111111111111111111111",
        ],
        namesake: "acme/m/manifests/sha256:1111111111111111111111111111111111111111111111111111111111111111",
    },
    Sample {
        kind: "github",
        rules: &["acme/m@v1.1", "ACME/M@1.1"],
        paths: &[
            "acme/m/releases/download/v1.%/m.zip",
            "repository/raw/acme/m/releases/download/v1.%/m.zip",
            "acme/m/archive/refs/tags/v1.%.tar.gz",
            "acme/m/archive/tags/v1.%.zip",
            "acme/m/archive/v1.%/m-source.tar.gz",
            "acme/m/tarball/v1.%",
            "acme/m/zipball/refs/tags/v1.%",
            "acme/m/raw/v1.%/bin/install.sh",
            "acme/m/blob/v1.%/install.sh?raw=true",
            "-/{other}/acme/m/legacy.tar.gz/refs/tags/v1.%",
            "-/{other}/acme/m/v1.%/install.sh",
            "acme/m/refs/tags/v1.%/install.sh",
            "gh/acme/m/v1.%/install.sh",
            "gh/acme/m/refs/tags/v1.%/install.sh",
        ],
        namesake: "other/m/releases/download/v1.1/m.zip",
    },
    Sample {
        kind: "pypi",
        rules: &["a-m==1.1", "A.M@1.1.0"],
        paths: &[
            "packages/a_m-1.%-py3-none-any.whl",
            "repository/proxy/packages/a-m/1/a_m-1.%.tar.gz",
            "-/{other}/a_m-1.%.0+cpu-py3-none-any.whl",
        ],
        namesake: "packages/b_a_m-1.1-py3-none-any.whl",
    },
    Sample {
        kind: "npm",
        rules: &["m@1.1.0", "m@v1.1.0+build"],
        paths: &[
            "m/-/m-1.%.0.tgz",
            "repository/proxy/m/-/m-1.%.0.tgz",
            "-/{other}/m/-/m-1.%.0.tgz",
            "~/11/m/1.%.0.tgz",
            "folder/m/download/m-1.%.0.tgz",
        ],
        namesake: "@acme/m/-/m-1.1.0.tgz",
    },
    Sample {
        kind: "crates",
        rules: &["a-m@1.1.0", "A_M@1.1.0+zlib"],
        // No crate is served below a folder of the origin, because its index cannot be told from other paths.
        paths: &["-/crates/a_m/1.%.0/download", "api/v1/crates/A-m/1.%.0/download"],
        namesake: "-/crates/b_a_m/1.1.0/download",
    },
    Sample {
        kind: "go",
        rules: &["git.example/M@v2.1.0", "git.example/m@2.1.0+incompatible"],
        paths: &[
            "git.example/!m/@v/v2.%.0+incompatible.zip",
            "artifactory/api/go/proxy.example/git.example/!m/@v/v2.%.0+incompatible.zip",
        ],
        namesake: "my.git.example/!m/@v/v2.1.0+incompatible.zip",
    },
    Sample {
        kind: "maven",
        rules: &["org.acme:m:1.1", "org.acme:m@1.1.0.Final", "acme:m@1.1", "org.acme:m@1.01-GA"],
        paths: &["{group}/m/1.%/m-1.%.jar", "repository/dev/{group}/m/1.%.0/m-1.%.0.pom"],
        namesake: "com/acme/m/1.1/m-1.1.jar",
    },
    Sample {
        kind: "conda",
        rules: &["team/m=1.1", "team/m@1.1.0", "team/m@0!1.01"],
        paths: &[
            "team/noarch/m-1.%.0-0.conda",
            "get/team/label/dev/noarch/m-1.%-0.tar.bz2",
            "-/{other}/pool/m-1.%.0.0-0.conda",
        ],
        namesake: "other/noarch/m-1.1-0.conda",
    },
    Sample {
        kind: "apt",
        rules: &["m=1.1", "m@2:1.01-0"],
        paths: &[
            "pool/main/m/m_1.%_all.deb",
            "debian/pool/m_2%3a1.%-0_all.deb",
            "-/{other}/m_1.%_all.deb",
        ],
        namesake: "pool/main/m/lib-m_1.1_all.deb",
    },
];

#[test]
fn every_kind_has_a_sample() {
    let kinds: Vec<_> = PRESETS.iter().map(|preset| preset.about().name).collect();
    assert_eq!(kinds, SAMPLES.map(|sample| sample.kind));
}

#[test]
fn a_denied_version_arrives_on_no_way_and_the_others_on_each() {
    let [service, other] = [(); 2].map(|()| Origin::answering(|_| Reply::status(404)));
    let hosts = format!("allow_hosts = ['{}']", other.url());
    let site = Site::connected(&route("npm", &service, ""));
    let mut wrong = Vec::new();
    for Sample { kind, rules, paths, namesake } in SAMPLES {
        for rule in rules {
            site.edit_settings(|_| route(kind, &service, &format!("{hosts}\ndeny = '{rule}'")));
            site.run(&["reload"]);
            let group = rule.split(':').next().unwrap().replace('.', "/");
            let folder = if kind == "docker" { "v2" } else { kind };
            let version = |path: &str, number| path.replace("%3a", ":").replace('%', number);
            let denied = paths.iter().map(|path| (version(path, DENIED), true));
            let allowed = paths.iter().map(|path| (version(path, ALLOWED), false));
            for (path, is_denied) in denied.chain(allowed).chain([(namesake.to_owned(), false)]) {
                let path =
                    path.replace("{other}", &other.address.to_string()).replace("{group}", &group);
                let status = site.get(&format!("/{folder}/{path}")).status;
                if (status == 403) != is_denied {
                    wrong.push(format!("{rule}: {path}: {status}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_denied_owner_takes_no_repository_of_that_name_with_it() {
    let service = Origin::answering(|_| Reply::ok("file"));
    let site = Site::connected(&route("github", &service, "deny = 'acme/*'"));
    for rest in ["releases/download/v1.1/m.zip", "raw/v1.1/m.sh", "main/bin/m.sh", "info/refs"] {
        assert_eq!(site.get(&format!("/github/other/acme/{rest}")).status, 200, "{rest}");
    }
}

#[test]
fn a_group_is_found_below_a_folder_that_is_named_like_a_domain() {
    let service = Origin::answering(|_| Reply::ok("file"));
    let rules = "deny = ['de.acme:m@1.1', 'co.acme:m@1.1', 'acme:m@1.1']";
    let site = Site::connected(&route("maven", &service, rules));
    for (group, status) in
        [("qa/de/acme", 403), ("dev/de/acme", 403), ("uk/co/acme", 200), ("dev/acme", 200)]
    {
        assert_eq!(site.get(&format!("/maven/{group}/m/1.1/m-1.1.jar")).status, status, "{group}");
    }
}

#[test]
fn no_document_below_a_folder_leads_npm_past_the_rules() {
    let service = Origin::answering(|_| Reply::ok("{}"));
    let site = Site::connected(&route("npm", &service, "deny = ['m@1.1.0', '@acme/m@1.1.0']"));
    for (name, status) in [("m", 403), ("@acme%2fm", 403), ("other", 200), ("@other%2fm", 200)] {
        assert_eq!(site.get(&format!("/npm/repository/proxy/{name}")).status, status, "{name}");
    }
}

#[test]
fn a_tarball_of_another_layout_is_judged_by_its_scoped_name() {
    let service = Origin::answering(|_| Reply::ok("file"));
    let site = Site::connected(&route("npm", &service, ""));
    for (rules, expected) in [
        ("deny = '@acme/m@1.1.0'", [200, 403]),
        ("deny = '@acme/m'", [403, 403]),
        ("deny = 'm'", [200, 200]),
        ("min_age = '7d'\nexcept = ['~', 'folder']", [200, 200]),
    ] {
        site.edit_settings(|_| route("npm", &service, rules));
        site.run(&["reload"]);
        for path in [
            "~/11/@acme/m/%.tgz",
            "folder/@acme/m/download/m-%.tgz",
            "folder/@acme/m/download/@acme/m-%.tgz",
        ] {
            let status = |version| site.get(&format!("/npm/{}", path.replace('%', version))).status;
            assert_eq!(["1.0.0", "1.1.0"].map(status), expected, "{rules}: {path}");
        }
    }
}

#[test]
fn a_base_url_at_another_host_leads_no_client_past_a_denial() {
    let files = Origin::start();
    let pool = format!("{}/pool/", files.url());
    let index = format!(r#"{{"info":{{"base_url":"{pool}"}},"packages":{{}}}}"#);
    let channel = Origin::answering(move |asked| match &*asked.target {
        "/team/noarch/repodata.json" => Reply::ok(index.clone()),
        "/plain/noarch/repodata.json" => Reply::ok(r#"{"packages":{}}"#),
        _ => Reply::status(404),
    });
    let site = Site::connected(&route("conda", &channel, ""));
    let node = "http://first.example";
    let index = "/conda/team/noarch/repodata.json";
    let set_rules = |rules: &str| {
        site.edit_settings(|_| route("conda", &channel, rules));
        site.run(&["reload"]);
    };
    let download = |file: &str| {
        let answer = site.get(&format!("{index}/{file}"));
        (answer.status, answer.header("location").map(str::to_owned))
    };
    let redirect = (302, Some(format!("{pool}m-1.2-0.conda")));
    assert!(site.get(index).text().contains(&pool));

    set_rules("deny = 'team/m@1.1'");
    assert!(site.get(index).text().contains(&format!("\"{node}{index}/\"")));
    assert_eq!(download("m-1.1-0.conda"), (403, None));
    assert_eq!(download("m-1.2-0.conda"), redirect);
    for channel in ["plain", "absent"] {
        let path = format!("/conda/{channel}/noarch/repodata.json/m-1.2-0.conda");
        assert_eq!(site.get(&path).status, 404, "{channel}");
    }
    assert_eq!(health_of_rules(&site), [""; 0]);

    // A lock may have these URLs.
    set_rules("");
    assert_eq!(download("m-1.2-0.conda"), redirect);
    set_rules(&format!("allow_hosts = ['{}']", files.url()));
    let at_node = format!("{node}/conda/-/{}/pool/m-1.2-0.conda", files.address);
    assert_eq!(download("m-1.2-0.conda"), (302, Some(at_node)));
}

#[test]
fn health_names_a_channel_whose_files_pass_the_node() {
    let index = r#"{"info":{"base_url":"https://files.example/pool/?key=1"},"packages":{}}"#;
    let channel = Origin::answering(move |_| Reply::ok(index));
    for (rules, reason_count) in [("", 0), ("deny = 'm@1.1'", 1)] {
        let site = Site::connected(&route("conda", &channel, rules));
        assert_eq!(site.get("/conda/team/noarch/repodata.json").status, 200);
        let reasons = health_of_rules(&site);
        assert_eq!(reasons.len(), reason_count, "{rules}: {reasons:?}");
        assert!(reasons.iter().all(|text| text.contains("another host")), "{reasons:?}");
    }
}
