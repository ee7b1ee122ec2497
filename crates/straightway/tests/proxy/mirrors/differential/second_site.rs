//! What a client did through the first node, it can do after export and import at an offline node with another name.
//!
//! An export reads manifests and file lists, so these scenarios need stand-ins with whole documents. Each document has fields that the
//! node does not know, and a pull compares them all.
use straightway_testing::Random;

use crate::origins::kinds::sha256;
use crate::origins::pulls::Pulled;
use crate::origins::releases::{Release, Services, Source};
use crate::origins::site::Site;

const STEPS: usize = 20;

#[derive(Debug, Clone, Copy)]
enum Step {
    Publish,
    Pull,
    PullNewest,
    /// Reads the list of versions, and fetches none of them.
    List,
    /// Keeps a version before a client pulls it.
    Keep,
}

/// A pull through the first node.
struct Pull {
    release: Release,
    names_version: bool,
    pulled: Pulled,
}

#[test]
fn models_are_pulled_the_same_at_a_second_site() {
    seeds().for_each(|seed| compare(&[Source::Hub], seed));
}

#[test]
fn images_are_pulled_the_same_at_a_second_site() {
    seeds().for_each(|seed| compare(&[Source::Registry], seed));
}

#[test]
fn npm_packages_are_installed_the_same_at_a_second_site() {
    seeds().for_each(|seed| compare(&[Source::Npm], seed));
}

#[test]
fn wheels_of_three_indexes_are_installed_the_same_at_a_second_site() {
    seeds().for_each(|seed| compare(&[Source::PyPi, Source::Cpu, Source::Cuda], seed));
}

fn seeds() -> std::ops::Range<u64> {
    super::seeds(1)
}

/// Four seeds in a row have each combination of other origins and a keep at the second site.
fn compare(sources: &[Source], seed: u64) {
    println!("MODEL_SEED={seed}");
    let services = Services::start();
    let others = Services::start();
    let first = Site::connected(&services.routes());
    let mut random = Random::new(seed << 8 | sources[0] as u64);
    let pulls = use_first_site(&services, &first, sources, &mut random);
    let bundle = first.export(&[sources[0].prefix()]);
    let origins = if seed & 1 == 0 { &services } else { &others };
    let mut second = Site::offline(&origins.routes());
    let keep: &[&str] = if matches!(seed % 4, 0 | 3) { &["--keep", "forever"] } else { &[] };
    second.run(&[&["import", &bundle], keep].concat());
    drop(first);
    services.fail(500);
    if random.one_in(2) {
        second.kill_and_start();
    }
    // A client with a lock file reads no list first.
    let client = second.client();
    for (path, digest) in pulls.iter().flat_map(|pull| &pull.pulled.files) {
        assert_eq!(&sha256(&client.found(path).unwrap().body), digest, "{path}");
    }
    for pull in &pulls {
        repeat(&second, pull, &pulls);
    }
    assert_eq!(others.requests(), 0);
}

fn use_first_site(
    services: &Services,
    site: &Site,
    sources: &[Source],
    random: &mut Random,
) -> Vec<Pull> {
    // One name begins with the other.
    let names = ["demo", "demo2"];
    let mut projects: Vec<_> = sources
        .iter()
        .flat_map(|source| names.map(|name| (name, vec![services.publish(*source, name)])))
        .collect();
    let mut pulls = Vec::new();
    for _ in 0..STEPS {
        let at = usize::try_from(random.below(projects.len() as u64)).unwrap();
        let (name, releases) = &mut projects[at];
        let step =
            random.one_of(&[Step::Publish, Step::Pull, Step::PullNewest, Step::List, Step::Keep]);
        let release = match step {
            Step::Pull | Step::Keep => random.one_of(&releases.iter().collect::<Vec<_>>()).clone(),
            _ => releases.last().unwrap().clone(),
        };
        println!("{step:?}: {:?} {}", release.source, release.versioned());
        match step {
            Step::Publish => releases.push(services.publish(release.source, name)),
            Step::List => drop(site.client().versions(&release).unwrap()),
            Step::PullNewest => {
                let pulled = site.serves_as_newest(&release);
                pulls.push(Pull { release, names_version: false, pulled });
            }
            Step::Pull | Step::Keep => {
                if matches!(step, Step::Keep) {
                    keep(site, &release);
                }
                let pulled = site.serves(&release);
                pulls.push(Pull { release, names_version: true, pulled });
            }
        }
    }
    pulls
}

fn keep(site: &Site, release: &Release) {
    let index: &[&str] = match release.source {
        Source::Cpu => &["--index", "/whl/cpu/"],
        Source::Cuda => &["--index", "/whl/cu128/"],
        _ => &[],
    };
    site.warm(&release.versioned(), &[&["--keep", "forever"], index].concat());
}

fn repeat(site: &Site, pull: &Pull, all: &[Pull]) {
    let release = &pull.release;
    let client = site.client();
    let related = || all.iter().filter(|other| other.release.pointer() == release.pointer());
    if pull.names_version {
        assert_eq!(site.serves(release), pull.pulled);
    } else {
        // A later pull may have brought a newer release.
        let pulled = client.pull_newest(release).unwrap();
        let same = related().find(|other| other.pulled == pulled);
        let is_right = same.is_some_and(|same| same.release.number >= release.number);
        assert!(is_right, "the newest of {release:?} was {:?}, and is {pulled:?}", pull.pulled);
    }
    let listed = client.versions(release).unwrap();
    let was_pulled = |version: &String| related().any(|other| other.release.version == *version);
    assert!(listed.iter().all(was_pulled), "{release:?} is listed with absent ones: {listed:?}");
    if pull.names_version && release.source != Source::Hub {
        assert!(listed.contains(&release.version), "{release:?} is not among {listed:?}");
    }
}
