//! Members whose data listeners have certificates that no authority of the system has signed.
use std::path::Path;

use straightway_testing::origin::{Origin, Reply};
use straightway_testing::quiet_port;

use crate::health::check_metrics_of_alerts;
use crate::nodes::{Nodes, Setup};
use crate::process::Client;

/// Writes the certificate and the key of these fixtures into one file.
fn install(fixtures: &str, file: &Path) {
    let read = |part| {
        std::fs::read(format!(
            "{}/tests/fixtures/{fixtures}-{part}.pem",
            env!("CARGO_MANIFEST_DIR")
        ))
        .unwrap()
    };
    std::fs::write(file, ["cert", "key"].map(read).concat()).unwrap();
}

#[test]
fn members_relay_with_private_certificates_of_different_generations() {
    let origin = Origin::answering(|_| Reply::ok("body").with("Cache-Control: max-age=600"));
    let folder = tempfile::tempdir().unwrap();
    let file = |at: usize| folder.path().join(format!("{at}.pem"));
    let plain = [(); 3].map(|()| format!("127.0.0.1:{}", quiet_port()));
    let setups = plain.iter().enumerate().map(|(at, plain)| {
        install("tls", &file(at));
        let pem = file(at).display().to_string();
        let args = ["--tls-cert", &pem, "--tls-key", &pem, "--listen-plain", plain];
        Setup { args: args.map(String::from).into(), ..Setup::default() }
    });
    let nodes = Nodes::start_as(3, &["--origin", &origin.url()], setups.collect());
    check_metrics_of_alerts(&nodes, true);

    // A member that stalls loses its URLs to the others, so one undisturbed round has to do.
    let mut round = 0;
    let mut check_relaying = || {
        nodes.wait_for("each member fetches a response for all", |nodes| {
            round += 1;
            let fetched = || {
                [0, 1, 2].map(|at| {
                    nodes.stats(at)["routes"]["origins"][origin.url()]["requests"].as_u64()
                })
            };
            let before = fetched();
            let requests = origin.count(|_| true);
            for address in &plain {
                let mut client = Client::connect(address.parse().unwrap()).unwrap();
                for number in 0..8 {
                    assert_eq!(client.get(&format!("/{round}/{number}")).unwrap().status, 200);
                }
            }
            origin.count(|_| true) == requests + 8
                && fetched().into_iter().zip(before).all(|(now, before)| now > before)
        });
    };
    check_relaying();

    nodes.wait_for("explain asks the owner without a failed handshake", |nodes| {
        let failures = || [0, 1, 2].map(|at| nodes.stats(at)["http"]["tls_failures"].as_u64());
        let before = failures();
        (0..2).all(|at| nodes.cli(at, &["explain", "/1/0"]).status.success())
            && failures() == before
    });

    install("tls-renewed", &file(1));
    // A reload also closes the connections to other members.
    for at in 0..3 {
        assert!(nodes.cli(at, &["reload"]).status.success());
    }
    let expiry = |at| nodes.stats(at)["tls"]["certificate_expiration_timestamp_seconds"].as_u64();
    assert!(expiry(1).unwrap() > expiry(0).unwrap());
    check_relaying();
}
