//! Each preset from end to end: the index and the files, a new release, outages and a restart.
use super::node::{ALWAYS_ASKS, LEN, Mirror};
use crate::origins::Reply;
use crate::origins::kinds::Kind;
use crate::origins::service::Service;
use crate::support::pattern;

fn mirrors(kind: Kind) {
    let bodies = [pattern(1, LEN), pattern(2, LEN + 1)];
    let mut service = Service::start(kind, &bodies[0]);
    let mut mirror = Mirror::with(&service, ALWAYS_ASKS);
    // What a client does, for each of the first releases.
    let install = |mirror: &Mirror, service: &Service, releases: usize| {
        let index = mirror.text(&service.index(), &[]);
        assert!(!index.contains("http://127.0.0.1"), "a link leads past the node: {index}");
        if kind == Kind::Crates {
            let config = mirror.text("/crates/config.json", &[]);
            assert_eq!(config, r#"{"dl":"http://node.example/crates/-/crates"}"#);
        }
        for (release, body) in bodies[..releases].iter().enumerate() {
            assert!(index.contains(&service.mention(release)), "release {release} in {index}");
            // Some clients say this in every request.
            mirror.check(&service.path(release), &["cache-control: no-cache"], body);
        }
        assert_eq!(service.downloads(), vec!["whole"; releases]);
    };
    install(&mirror, &service, 1);
    install(&mirror, &service, 1);
    service.publish(&bodies[1]);
    install(&mirror, &service, 2);
    install(&mirror, &service, 2);

    for status in [500, 503, 429] {
        println!("the service answers {status}");
        service.state().outage = Some(status);
        install(&mirror, &service, 2);
    }
    println!("the service closes connections");
    service.origin.otherwise(|_| Reply::status(200).reset());
    install(&mirror, &service, 2);
    println!("the service is down");
    service.origin.stop();
    service.files.stop();
    install(&mirror, &service, 2);
    mirror.restart();
    install(&mirror, &service, 2);
}

#[test]
fn apt() {
    mirrors(Kind::Apt);
}

#[test]
fn conda() {
    mirrors(Kind::Conda);
}

#[test]
fn crates() {
    mirrors(Kind::Crates);
}

#[test]
fn docker() {
    mirrors(Kind::Docker);
}

#[test]
fn github() {
    mirrors(Kind::GitHub);
}

#[test]
fn go() {
    mirrors(Kind::Go);
}

#[test]
fn huggingface() {
    mirrors(Kind::HuggingFace);
}

#[test]
fn maven() {
    mirrors(Kind::Maven);
}

#[test]
fn npm() {
    mirrors(Kind::Npm);
}

#[test]
fn pypi() {
    mirrors(Kind::PyPi);
}

#[test]
fn a_file_that_is_newer_than_the_stored_index_is_found_and_verified() {
    for kind in [Kind::Crates, Kind::PyPiOneHost] {
        let old = pattern(1, LEN);
        let new = pattern(2, LEN);
        let service = Service::start(kind, &old);
        let mirror = Mirror::of(&service);
        mirror.check(&service.path(0), &[], &old);
        service.publish(&new);
        service.state().wrong_downloads = 1;
        mirror.check_cut(&service.path(1));
        mirror.check(&service.path(1), &[], &new);
    }
}
