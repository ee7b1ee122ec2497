//! `import FILE...`
use std::fs;
use std::io::Write as _;

use serde_json::json;
use straightway_testing::http::Client;
use straightway_testing::wait_until;

use super::archives::{tarball, wheel};
use super::packing::tar_gz_of;
use super::site::Site;

pub(super) fn save(site: &Site, (name, bytes): (String, Vec<u8>)) -> String {
    fs::write(site.folder.path().join(&name), bytes).unwrap();
    name
}

#[test]
fn the_files_of_a_build_are_published_together() {
    let site = Site::start("");
    let source = tar_gz_of(&[("acme_tools-1.0/PKG-INFO", b"Name: acme-tools\nVersion: 1.0\n")]);
    let files = [
        wheel("acme-tools", "1.0", "py3-none-any", b"one"),
        ("acme_tools-1.0.tar.gz".to_owned(), source.clone()),
        ("renamed.tar.gz".to_owned(), tarball("@acme/ui", "1.0.0", b"").1),
        tarball("@acme/ui", "2.0.0-rc.1", b""),
        (".gitignore".to_owned(), b"*".into()),
        ("acme_tools-1.0.tar.gz.publish.attestation".to_owned(), b"{}".into()),
    ];
    let names = files.map(|file| save(&site, file));
    let words: Vec<_> = ["import"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let printed = site.run(&[&words[..], &["--dry-run"]].concat()).unwrap();
    assert!(printed.contains("would import 4 files"), "{printed}");
    assert_eq!(site.get("/pypi/simple/acme-tools/").status, 404);

    let printed = site.run(&words).unwrap();
    for text in
        ["pypi:acme-tools@1.0 (", "npm:@acme/ui@1.0.0 (latest", "kept forever", ".gitignore is no"]
    {
        assert!(printed.contains(text), "{text}: {printed}");
    }
    let page = site.get("/pypi/simple/acme-tools/");
    assert!(page.text().contains(&names[0]) && page.text().contains("=3.9"), "{}", page.text());
    assert_eq!(site.get("/pypi/packages/acme_tools-1.0.tar.gz").body, source);
    assert_eq!(site.get("/npm/@acme%2fui").json()["dist-tags"], json!({ "latest": "1.0.0" }));
    assert_eq!(site.service.lines(), [""; 0]);
}

#[test]
fn one_bad_file_publishes_nothing() {
    let site = Site::start("");
    let sound = save(&site, wheel("acme-tools", "1.0", "py3-none-any", b""));
    for (file, reason) in [
        (wheel("other", "1.0", "py3-none-any", b""), "own_names"),
        (
            ("acme_b-1-py3-none-any.whl".to_owned(), Vec::new()),
            "acme_b-1-py3-none-any.whl is damaged",
        ),
        (("notes.txt".to_owned(), b"text".into()), "notes.txt is no wheel"),
    ] {
        let error = site.run(&["import", &sound, &save(&site, file)]).unwrap_err();
        assert!(error.contains(reason), "{reason}: {error}");
    }
    assert_eq!(site.get("/pypi/simple/acme-tools/").status, 404);
    let image = save(&site, ("image.tar.gz".to_owned(), tar_gz_of(&[("oci-layout", b"{}")])));
    assert!(site.run(&["import", &image]).unwrap_err().contains("decompress it first"));
    let printed = site.run(&["import", &sound, "--keep", "30d", "--route", "pypi"]).unwrap();
    assert!(printed.contains("kept until"), "{printed}");
}

#[test]
fn one_wheel_under_several_names_is_restored_under_each() {
    let site = Site::start("");
    let (_, bytes) = wheel("acme-tools", "1.0", "py3-none-any", b"one");
    let names = ["manylinux_2_17_x86_64", "musllinux_1_1_x86_64", "any"].map(|platform| {
        save(&site, (format!("acme_tools-1.0-py3-none-{platform}.whl"), bytes.clone()))
    });
    let [first, selected, kept, update] = ["first", "selected", "kept", "update"]
        .map(|name| site.folder.path().join(name).to_str().unwrap().to_owned());
    site.run(&["import", &names[0]]).unwrap();
    site.run(&["export", "--kept", "-o", &first]).unwrap();
    site.run(&["import", &names[1], &names[2]]).unwrap();
    site.run(&["export", "pypi:acme-tools@1.0", "-o", &selected]).unwrap();
    site.run(&["export", "--kept", "-o", &kept]).unwrap();
    site.run(&["export", "--kept", "--since", &first, "-o", &update]).unwrap();
    for bundles in [vec![&selected], vec![&kept], vec![&first, &update]] {
        let other_site = Site::start("");
        for bundle in &bundles {
            other_site.run(&["import", bundle]).unwrap();
        }
        let page = other_site.get("/pypi/simple/acme-tools/");
        for name in &names {
            assert!(page.text().contains(name), "{bundles:?}: {}", page.text());
            assert_eq!(other_site.get(&format!("/pypi/packages/{name}")).body, bytes);
        }
    }
}

fn has_answer(client: &Client) -> bool {
    let socket = client.stream.get_ref();
    socket.set_nonblocking(true).unwrap();
    let has_bytes = socket.peek(&mut [0]).is_ok();
    socket.set_nonblocking(false).unwrap();
    has_bytes
}

#[test]
fn imports_wait_for_their_turn_until_the_queue_is_full() {
    let site = Site::start("");
    let file = save(&site, wheel("acme-tools", "1.0", "py3-none-any", b""));
    site.run(&["import", &file]).unwrap();
    site.run(&["export", "--kept", "-o", "bundle.tar"]).unwrap();
    let bundle = fs::read(site.folder.path().join("bundle.tar")).unwrap();
    let len = bundle.len().to_string();
    let begin = |_| {
        let mut client = Client::connect(site.node.admin).unwrap();
        client.send("POST", "/api/import", &[("content-length", &len)], None).unwrap();
        client
    };
    // Eight run and 128 wait, and none of those is answered before its bundle is sent.
    let mut clients: Vec<_> = (0..137).map(begin).collect();
    let mut refused = None;
    wait_until("one import is refused", || {
        refused = clients.iter().position(has_answer);
        refused.is_some()
    });
    assert_eq!(clients.remove(refused.unwrap()).answer("POST").unwrap().status, 503);
    for client in &mut clients {
        client.stream.get_mut().write_all(&bundle).unwrap();
    }
    for mut client in clients {
        assert_eq!(client.answer("POST").unwrap().status, 200);
    }
}

#[test]
fn a_package_goes_to_the_only_mirror_that_reserves_its_name() {
    let site = Site::start("");
    let origin = site.service.url();
    let route = |path: &str| {
        format!(
            "\n[[route]]\nmirror = 'pypi'\npath = '/{path}/'\norigin = '{origin}/{path}/simple/'\nown_names = ['lab-*']"
        )
    };
    site.edit_settings(|settings| settings.to_owned() + &route("lab"));
    let file = save(&site, wheel("lab-tools", "1.0", "py3-none-any", b""));
    site.run(&["import", &file]).unwrap();
    assert_eq!(site.get(&format!("/lab/packages/{file}")).status, 200);
    site.edit_settings(|settings| settings.to_owned() + &route("guests"));
    assert!(site.run(&["import", &file]).unwrap_err().contains("--route"));
}

#[test]
fn a_folder_of_packages_stands_for_its_files() {
    let site = Site::start("");
    let (name, bytes) = wheel("acme-tools", "1.0", "py3-none-any", b"");
    fs::create_dir(site.folder.path().join("dist")).unwrap();
    save(&site, (format!("dist/{name}"), bytes.clone()));
    save(&site, ("dist/.gitignore".to_owned(), b"*".into()));
    site.run(&["import", "dist"]).unwrap();
    assert_eq!(site.get(&format!("/pypi/packages/{name}")).body, bytes);
    site.run(&["import", "dist", "--repair"]).unwrap();
    save(&site, ("dist/config.json".to_owned(), b"{}".into()));
    let error = site.run(&["import", "dist"]).unwrap_err();
    assert!(error.contains("name its wheels") && error.contains("--as"), "{error}");
}

#[test]
fn a_package_of_another_kind_is_not_called_damaged() {
    let site = Site::start("");
    let zip = wheel("a", "1", "py3-none-any", b"").1;
    for (name, bytes) in [("a_1_all.deb", b"!<arch>\n".repeat(99)), ("a-1-0.conda", zip)] {
        let error = site.run(&["import", &save(&site, (name.to_owned(), bytes))]).unwrap_err();
        assert!(error.contains("other kinds") && !error.contains("damaged"), "{error}");
    }
}

#[test]
fn an_update_marks_its_new_versions() {
    let site = Site::start("");
    let publish = |version| site.run(&["import", &save(&site, tarball("@acme/ui", version, b""))]);
    let marked = |words: &[&str]| -> Vec<_> {
        let printed = site.run(words).unwrap();
        let lines = printed.lines().filter(|line| line.ends_with(", new)"));
        lines.map(|line| line.split(' ').next().unwrap().to_owned()).collect()
    };
    publish("1.0.0").unwrap();
    assert_eq!(marked(&["export", "--kept", "-o", "base"]), [""; 0]);
    publish("2.0.0").unwrap();
    for words in [&["export", "--kept", "--since", "base", "-o", "next"][..], &["import", "next"]] {
        assert_eq!(marked(words), ["npm:@acme/ui@2.0.0"]);
    }
}
