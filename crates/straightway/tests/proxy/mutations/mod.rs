//! The checks of the node's fuzz targets, on their corpora and on seeded mutations of them.
//!
//! `MUTATION_SEED` and `MUTATION_CASES` make a search of their own. A failure prints the shrunk input.
use std::cell::Cell;
use std::path::Path;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestError, TestRunner};

mod checks;

use checks::Site;

/// Pieces that mean something to one of the parsers.
const WORDS: &[&str] = &[
    "/",
    "//",
    "..",
    "/../",
    "/./",
    "%2f",
    "%2e",
    "%25",
    "%5c",
    "%00",
    "%",
    "\\",
    "?",
    "#",
    ";",
    ",",
    ":",
    "=",
    "\"",
    " ",
    "\r\n",
    "\n",
    "0",
    "-1",
    "18446744073709551616",
    "[",
    "]",
    "é",
];

/// Panics in shipped code. A task of a node that panics only closes its connection, which no check would notice.
static PANICS: AtomicUsize = AtomicUsize::new(0);

fn count_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if panic.location().is_some_and(|at| !at.file().contains("/tests/")) {
                PANICS.fetch_add(1, Ordering::Relaxed);
            }
            print(panic);
        }));
    });
}

fn corpus(name: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(name);
    let files = std::fs::read_dir(folder).unwrap();
    let mut all: Vec<_> = files.map(|file| std::fs::read(file.unwrap().path()).unwrap()).collect();
    all.sort();
    all
}

/// A sample in which up to three runs of bytes are replaced: by nothing, a byte, a word, or a part of another sample.
fn mutations(samples: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let part =
        (select(samples.clone()), any::<Index>(), 1..40_usize).prop_map(|(from, at, len)| {
            from[at.index(from.len())..].iter().copied().take(len).collect::<Vec<u8>>()
        });
    let word = select(WORDS).prop_map(|word| word.as_bytes().to_vec());
    let new = prop_oneof![Just(Vec::new()), any::<u8>().prop_map(|byte| vec![byte]), word, part];
    let len = prop_oneof![4 => Just(0), 4 => 1..4_usize, 1 => 4..200_usize];
    let edits = prop::collection::vec((any::<Index>(), len, new), 1..=3);
    (select(samples), edits).prop_map(|(mut bytes, edits)| {
        for (at, len, new) in edits {
            let at = at.index(bytes.len() + 1);
            bytes.splice(at..bytes.len().min(at + len), new);
        }
        bytes
    })
}

/// Runs a check on the corpus of this name, and on `cases` mutations of it.
fn run(name: &str, cases: u32, check: impl Fn(&[u8])) {
    count_panics();
    let seen = Cell::new(PANICS.load(Ordering::Relaxed));
    let check = |bytes: &[u8]| {
        check(bytes);
        let panics = PANICS.load(Ordering::Relaxed);
        assert_eq!(seen.replace(panics), panics, "the node panicked");
    };
    let samples = corpus(name);
    for sample in &samples {
        check(sample);
    }
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u32>().unwrap());
    let seed = number("MUTATION_SEED").unwrap_or(1);
    let config = Config {
        cases: number("MUTATION_CASES").unwrap_or(cases),
        rng_seed: RngSeed::Fixed(seed.into()),
        failure_persistence: None,
        max_shrink_time: 20_000,
        ..Config::default()
    };
    let result = TestRunner::new(config).run(&mutations(samples), |bytes| {
        check(&bytes);
        Ok(())
    });
    if let Err(TestError::Fail(why, bytes)) = &result {
        panic!("seed {seed}, input b\"{}\": {why}", bytes.escape_ascii());
    }
    result.unwrap();
}

fn run_on_site(name: &str, cases: u32, check: fn(&Site, &[u8])) {
    let site = Site::start();
    run(name, cases, |bytes| check(&site, bytes));
    site.stop();
}

#[test]
fn a_key_survives_its_encoding() {
    run("key", 3000, checks::key);
}

#[test]
fn a_digest_is_read_as_it_is_written() {
    run("digest", 3000, checks::digest);
}

#[test]
fn a_settings_file_is_refused_or_survives_printing() {
    run("settings", 500, checks::settings);
}

#[test]
fn no_target_reaches_what_is_private() {
    run_on_site("rights", 300, Site::rights);
}

#[test]
fn no_request_harms_the_node() {
    run_on_site("request", 200, Site::request);
}

#[test]
fn any_response_of_an_origin_reaches_the_client_with_one_framing() {
    run_on_site("response", 200, Site::response);
}
