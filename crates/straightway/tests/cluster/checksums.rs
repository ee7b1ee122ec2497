//! A file is hashed when it enters the cluster. Afterwards checksums protect it between the members.
use straightway_testing::skips_long_test;

use crate::nodes::Nodes;
use crate::scripted::kinds::Kind;
use crate::scripted::service::Service;
use crate::stripes::{LIMIT, config, start};
use crate::support::pattern;

/// The lengths of a striped file, of one in slices on its owner, as a kept one is, and of one in a single object.
const LENGTHS: [usize; 3] = [1_500_000, 250_000, 100_000];
/// Downloads at one member, of which the last ones make and use its own copy.
const PULLS: usize = 5;

/// The bytes that the members have hashed since they started, once their checks have ended.
pub(crate) fn hashed_bytes(nodes: &Nodes) -> u64 {
    let sum =
        |name| (0..3).map(|at| nodes.stats(at)["routes"][name].as_u64().unwrap()).sum::<u64>();
    nodes.wait_for("no check runs", |_| sum("background_tasks") == 0);
    sum("hashed_bytes")
}

/// Has the cluster store new files until `holds` for one. A stalled member gives a file other owners, which fetch and hash it again.
fn with_stored_file(
    nodes: &mut Nodes,
    service: &Service,
    release: &mut usize,
    len: usize,
    mut holds: impl FnMut(&mut Nodes, &str, &[u8]) -> bool,
) {
    let has_held = (0..8).any(|_| {
        *release += 1;
        println!("file {release} has {len} bytes");
        let mut file = pattern(*release as u64, len);
        for block in file.as_chunks_mut::<4096>().0 {
            block[..8].copy_from_slice(b"<damage>");
        }
        service.publish(&file);
        let path = service.path(*release);
        nodes.wait_until_all_hear_each_other();
        // Unlike other downloads, those of `warm` make no copies.
        nodes.wait_for("the file is stored", |nodes| {
            nodes.cli(0, &["warm", &path]).status.success()
        });
        assert!(hashed_bytes(nodes) >= len as u64);
        holds(nodes, &path, &file)
    });
    assert!(has_held, "a stored file of {len} bytes is hashed again");
}

fn pull_everywhere(nodes: &Nodes, path: &str, file: &[u8]) {
    for at in (0..3).cycle().take(3 * PULLS) {
        let answer = nodes.get(at, path, &[]);
        assert!(answer.body == file, "at {at}: {:?}", answer.headers);
        assert!(answer.headers.iter().all(|(name, _)| !name.starts_with("straightway-")));
    }
}

#[test]
fn a_stored_file_is_not_hashed_again_for_other_members_their_copies_or_a_restart() {
    if skips_long_test() {
        return;
    }
    let service = Service::start(Kind::Docker, b"");
    let config = config(&(service.route() + LIMIT));
    let mut nodes = start(&config, Vec::new());
    let mut release = 0;
    for (len, restarts) in LENGTHS.map(|len| (len, false)).into_iter().chain([(LENGTHS[0], true)]) {
        with_stored_file(&mut nodes, &service, &mut release, len, |nodes, path, file| {
            if restarts {
                (0..3).for_each(|at| nodes.kill(at));
                (0..3).for_each(|at| nodes.restart(at));
                nodes.wait_for("all are ready", |cluster| {
                    (0..3).all(|at| cluster.ready(at) == Some(200))
                });
                nodes.wait_until_all_hear_each_other();
            }
            let before = hashed_bytes(nodes);
            pull_everywhere(nodes, path, file);
            hashed_bytes(nodes) == before
        });
    }
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn damage_between_members_is_neither_delivered_nor_copied() {
    use crate::nodes::Setup;

    let folder = tempfile::tempdir().unwrap();
    let [library, switch] =
        ["damage.so", "on"].map(|name| folder.path().join(name).display().to_string());
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/damage.c");
    let mut compiler = std::process::Command::new("cc");
    assert!(
        compiler.args(["-shared", "-fPIC", "-o", &library, source]).status().unwrap().success()
    );
    let env = vec![("LD_PRELOAD".to_owned(), library), ("DAMAGE".to_owned(), switch.clone())];
    let service = Service::start(Kind::Docker, b"");
    let config = config(&(service.route() + LIMIT));
    let mut nodes = start(&config, vec![Setup { env, ..Setup::default() }; 3]);
    let mut release = 0;
    for len in LENGTHS {
        with_stored_file(&mut nodes, &service, &mut release, len, |nodes, path, file| {
            let before = (hashed_bytes(nodes), service.downloads().len());
            let mut cuts = 0;
            std::fs::write(&switch, "").unwrap();
            for at in (0..3).cycle().take(3 * PULLS) {
                match nodes.client(at).get(path) {
                    Ok(answer) if answer.status == 200 => assert!(answer.body == file, "at {at}"),
                    _ => cuts += 1,
                }
            }
            std::fs::remove_file(&switch).unwrap();
            let is_by_checksum = hashed_bytes(nodes) == before.0;
            for at in 0..3 {
                // A transfer with damaged bytes may still be under way.
                nodes.wait_for("a whole download", |nodes| {
                    let answer =
                        nodes.client(at).get(path).ok().filter(|answer| answer.status == 200);
                    answer.inspect(|answer| assert!(answer.body == file, "at {at}")).is_some()
                });
            }
            // A damaged copy would have had the file removed and fetched again.
            cuts >= 2 * PULLS && is_by_checksum && service.downloads().len() == before.1
        });
    }
}
