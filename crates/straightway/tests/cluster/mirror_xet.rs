//! A download by Xet whose requests go to different members, as behind a load balancer.
use serde_json::Value;
use straightway_mirrors::{XET_CHUNK_BYTES, chunk_header};
use tempfile::NamedTempFile;

use crate::checksums::hashed_bytes;
use crate::nodes::Nodes;
use crate::scripted::kinds::Kind;
use crate::scripted::service::{ANN, EVE, Service};
use crate::support::pattern;

const TWO_TERMS: usize = (2 << 20) + 5;
/// The reading of such a file pauses after the requests for two terms. It is too long to be stored.
const SIX_TERMS: usize = (10 << 20) + 5;

/// A file in the chunks of Xet.
fn framed(file: &[u8]) -> Vec<u8> {
    let chunks = file.chunks(usize::try_from(XET_CHUNK_BYTES).unwrap());
    chunks.flat_map(|chunk| [&chunk_header(chunk.len() as u64), chunk].concat()).collect()
}

/// The target of a URL at a member.
fn target(url: &str) -> &str {
    &url[url.find("/huggingface/").unwrap()..]
}

fn start(service: &Service, members: usize) -> (Nodes, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, service.route() + "xet_from = '1MiB'\nmax_object = '4MiB'\n").unwrap();
    let nodes = Nodes::start_with(members, &["--config", file.path().to_str().unwrap()]);
    nodes.wait_for("all are ready", |nodes| (0..members).all(|at| nodes.ready(at) == Some(200)));
    (nodes, file)
}

/// The targets of a file's terms. They are listed at this member, with the token of another one.
fn terms(nodes: &Nodes, at: usize, path: &str) -> Vec<String> {
    let login = [("authorization", ANN)];
    let other = (at + 1) % 3;
    let head = nodes.get((at + 2) % 3, path, &[login[0], ("range", "bytes=0-0")]);
    let link = target(head.header("link").unwrap().split_once('>').unwrap().0);
    assert_eq!(nodes.get(other, link, &[("authorization", EVE)]).status, 401);
    let token = nodes.get(other, link, &login).json();

    let cas = token["casUrl"].as_str().unwrap();
    let hash = head.header("x-xet-hash").unwrap();
    let list = format!("{}/v1/reconstructions/{hash}", target(cas));
    let token = format!("Bearer {}", token["accessToken"].as_str().unwrap());
    let listed = nodes.get(at, &list, &[("authorization", &token)]).json();
    let url = |term: &Value| &listed["fetch_info"][term["hash"].as_str().unwrap()][0]["url"];
    let terms = listed["terms"].as_array().unwrap_or_else(|| panic!("{listed}"));
    terms.iter().map(|term| target(url(term).as_str().unwrap()).to_owned()).collect()
}

/// The bodies of terms from these members in turn. Like a client, it asks again after a cut or a 5xx. The error is another status.
fn download(nodes: &Nodes, members: &[usize], terms: &[String]) -> Result<Vec<u8>, u16> {
    let mut bytes = Vec::new();
    for (term, at) in terms.iter().zip(members.iter().cycle()) {
        let mut answer = None;
        nodes.wait_for("a term or a refusal", |nodes| {
            answer = nodes.client(*at).request("GET", term, &[], None).ok();
            answer.as_ref().is_some_and(|answer| answer.status < 500)
        });
        match answer.unwrap() {
            answer if answer.status == 200 => bytes.extend(answer.body),
            answer => return Err(answer.status),
        }
    }
    Ok(bytes)
}

#[test]
fn each_request_may_go_to_another_member_but_not_to_another_cluster() {
    let service = Service::private(Kind::HuggingFace, b"");
    let (nodes, _settings) = start(&service, 3);
    // A stalled member may give a file another owner, which fetches it again. The next file is tried then.
    let mut release = 0;
    nodes.wait_for("one fetch serves all members, and only that is hashed", |nodes| {
        release += 1;
        let body = pattern(release, TWO_TERMS);
        let before = service.downloads().len();
        service.publish(&body);
        let mut hashed = Vec::new();
        for at in 0..3 {
            let terms = terms(nodes, at, &service.path(usize::try_from(release).unwrap()));
            let got = download(nodes, &[(at + 1) % 3, (at + 2) % 3], &terms).unwrap();
            assert!(got == framed(&body), "at member {at}");
            hashed.push(hashed_bytes(nodes));
        }
        service.downloads().len() == before + 1 && hashed[0] == hashed[2]
    });
    let (strangers, _settings) = start(&service, 1);
    assert_eq!(download(&strangers, &[0], &terms(&nodes, 0, &service.path(1))).err(), Some(403));
}

#[test]
fn a_download_outlasts_the_member_that_began_it_unless_that_has_sent_wrong_bytes() {
    let body = pattern(1, SIX_TERMS);
    let service = Service::private(Kind::HuggingFace, &body);
    let (mut nodes, _settings) = start(&service, 3);
    service.publish(&pattern(2, SIX_TERMS));
    let wrong = terms(&nodes, 2, &service.path(1));
    service.state().wrong_downloads = usize::MAX;
    // The second request makes sure that the checksum has left a busy member. The digest may also fail this early.
    let early = download(&nodes, &[2, 1], &[wrong[0].clone(), wrong[0].clone()]);
    assert!(matches!(early, Ok(_) | Err(410)));
    service.state().wrong_downloads = 0;

    let right = terms(&nodes, 2, &service.path(0));
    let mut got = download(&nodes, &[2, 1], &right[..2]).unwrap();
    nodes.kill(2);
    got.extend(download(&nodes, &[0, 1], &right[2..5]).unwrap());
    nodes.restart(2);
    got.extend(download(&nodes, &[2], &right[5..]).unwrap());
    assert!(got == framed(&body));
    for at in [2, 0, 1] {
        assert_eq!(download(&nodes, &[at], &wrong[5..]).err(), Some(410), "at member {at}");
    }
}
