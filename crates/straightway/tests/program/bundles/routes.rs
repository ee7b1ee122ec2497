//! Who may import and export, and which routes serve an import.
use std::fs;
use std::process::Output;

use straightway_testing::http::{Client, Incoming};

use super::sample::SAMPLE;
use super::{assert_refused, done, folder, model_bundle, run};
use crate::mirrors::Setup;
use crate::origins::Origin;

/// A node without a network. Each mirror of a hub has a folder at the origin, and further lines.
fn start(origin: &Origin, mirrors: &[(&str, &str)]) -> Setup {
    let table = |(folder, lines): &(&str, &str)| {
        format!(
            "[[route]]\nmirror = 'huggingface'\norigin = '{}/{folder}/'\n{lines}\n",
            origin.url()
        )
    };
    Setup::start(&mirrors.iter().map(table).collect::<String>(), &["--offline"])
}

fn import(setup: &Setup, flags: &[&str]) -> Output {
    let args = [&["import", "-"], flags].concat();
    run(&setup.node, setup.dir.path(), &args, &model_bundle("org/m", &["secret"]))
}

fn is_served(setup: &Setup, host: &str, mirror: &str) -> bool {
    let path = format!("/{mirror}/org/m/resolve/main/0");
    let request = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n");
    let mut answer = Incoming::after(setup.node.client(), request.as_bytes()).unwrap();
    answer.head.status == 200 && answer.next(6) == b"secret"
}

#[test]
fn a_named_route_is_the_only_one_that_gets_an_import_and_gives_an_export() {
    let origin = Origin::start();
    let mirrors = [("a", "host = 'a.example'"), ("b", "host = '*.b.example'"), ("public", "")];
    let setup = start(&origin, &mirrors);
    let command = |args: &[&str]| run(&setup.node, setup.dir.path(), args, b"");
    assert_refused(&import(&setup, &["--route", "none"]), "no such mirror named");
    assert_refused(&import(&setup, &["--route", "*.b.example/huggingface/"]), "--url");
    assert_refused(&command(&["import", SAMPLE, "--route", "huggingface"]), "for each kind");
    assert_eq!(setup.node.stats()["cache"]["objects"], 0);

    done(import(&setup, &["--route", "a.example/huggingface/", "--keep", "forever"]));
    let served = ["a.example", "localhost"].map(|host| is_served(&setup, host, "huggingface"));
    assert_eq!(served, [true, false]);
    let exported = done(command(&["export", "huggingface:org/m", "-o", "-"]));
    assert!(exported == model_bundle("org/m", &["secret"]));
    // Only a keep that covers the keys of this route ends with their purge.
    let keeps = || Client::connect(setup.node.admin).unwrap().get("/api/keeps").unwrap().json();
    assert_eq!(keeps()["keeps"].as_array().unwrap().len(), 1);
    let purge = serde_json::json!({ "prefix": format!("{}/a/", origin.url()) }).to_string();
    let mut admin = Client::connect(setup.node.admin).unwrap();
    assert_eq!(
        admin.request("POST", "/api/purge", &[], Some(purge.as_bytes())).unwrap().status,
        200
    );
    assert_eq!(keeps()["keeps"].as_array().unwrap().len(), 0);
}

#[test]
fn an_import_for_one_route_is_refused_if_another_would_serve_it() {
    let origin = Origin::start();
    let dir = folder();
    let login = dir.path().join("login");
    fs::write(&login, "Bearer hf_route").unwrap();
    let private_route = format!("path = '/own/'\ncredentials_file = '{}'", login.display());
    let setup = start(&origin, &[("hub", "path = '/team/'"), ("hub", &private_route), ("hub", "")]);
    assert_refused(&import(&setup, &["--route", "/team/"]), "with the route \"huggingface\"");
    assert_eq!(setup.node.stats()["cache"]["objects"], 0);
    done(import(&setup, &["--route", "/own/"]));
    let served = ["own", "team", "huggingface"].map(|path| is_served(&setup, "localhost", path));
    assert_eq!(served, [true, false, false]);
}

#[test]
fn only_an_admin_imports_and_exports() {
    let origin = Origin::start();
    let dir = folder();
    let [(writer, first), (admin, second)] = ["write", "admin"].map(|access| {
        let file = dir.path().join(access).display().to_string();
        fs::write(&file, format!("a-long-token-with-the-access-{access}")).unwrap();
        let table = format!("[[token]]\nfile = '{file}'\naccess = '{access}'\n");
        (file, table)
    });
    let setup = start(&origin, &[("hub", &(first + &second))]);
    let export = |token: &str| {
        let args = ["export", "huggingface:", "-o", "-", "--token-file", token];
        run(&setup.node, dir.path(), &args, b"")
    };
    assert_refused(&import(&setup, &["--token-file", &writer]), "403");
    done(import(&setup, &["--token-file", &admin]));
    assert_refused(&export(&writer), "403");
    done(export(&admin));
}
