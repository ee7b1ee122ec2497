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
fn no_document_below_a_folder_leads_npm_past_the_rules() {
    let service = Origin::answering(|_| Reply::ok("{}"));
    let site = Site::connected(&route("npm", &service, "deny = ['m@1.1.0', '@acme/m@1.1.0']"));
    for (name, status) in [("m", 403), ("@acme%2fm", 403), ("other", 200), ("@other%2fm", 200)] {
        assert_eq!(site.get(&format!("/npm/repository/proxy/{name}")).status, status, "{name}");
    }
}

#[test]
fn health_names_a_channel_whose_files_pass_the_node() {
    let files = Origin::start();
    let index = format!(r#"{{"info":{{"base_url":"{}/pool/"}},"packages":{{}}}}"#, files.url());
    let channel = Origin::answering(move |_| Reply::ok(index.clone()));
    let hosts = format!("deny = 'm@1.1'\nallow_hosts = ['{}']", files.url());
    for (rules, reason_count) in [("", 0), ("deny = 'm@1.1'", 1), (&hosts, 0)] {
        let site = Site::connected(&route("conda", &channel, rules));
        assert_eq!(site.get("/conda/team/noarch/repodata.json").status, 200);
        let reasons = health_of_rules(&site);
        assert_eq!(reasons.len(), reason_count, "{rules}: {reasons:?}");
        assert!(reasons.iter().all(|text| text.contains("allow_hosts")), "{reasons:?}");
    }
}
