//! `verify` and the checks in `stat`, as an operator sees them. The simulated site has the kinds of damage.
use std::fs;
use std::os::unix::fs::FileExt as _;

use serde_json::{Value, json};
use straightway_testing::{flip_on_disk, offset_of, random_bytes};

use crate::artifacts::{code_and_output, json_of};
use crate::mirrors::Setup;
use crate::origins::Reply;
use crate::origins::kinds::sha256;
use crate::origins::publisher::Publisher;

#[test]
fn verify_mends_what_the_hub_still_has_and_fails_for_the_rest() {
    let hub = Publisher::start();
    let bodies = [1, 2].map(|seed| random_bytes(seed, 300_000));
    let commit = hub.push_model("org/m", &[("one", &bodies[0]), ("two", &bodies[1])]);
    let setup = Setup::start(&hub.routes(), &[]);
    assert_eq!(code_and_output(&setup, "warm huggingface:org/m").0, 0);
    let stat = || json_of(&setup, &["stat", "huggingface:org/m"])["files"][0].take();
    let digest = format!("sha256:{}", sha256(&bodies[0]));
    assert_eq!(
        (stat()["digest"].take(), stat()["checked_ms"].take()),
        (json!(digest), Value::Null)
    );
    let (code, text) = code_and_output(&setup, "verify huggingface:org/m");
    assert!(code == 0 && text.contains("sound, 2 files"), "{text}");
    assert!(stat()["checked_ms"].is_u64());
    let (_, text) = code_and_output(&setup, "stat huggingface:org/m");
    assert!(text.contains(&format!("ago  {digest}")), "{text}");

    let cache = setup.dir.path().join("cache");
    let _writer = flip_on_disk(&cache, offset_of(&cache, &bodies[0][1000..1032]));
    let report = json_of(&setup, &["verify", "huggingface:"]);
    let states = [0, 1].map(|at| &report["artifacts"][0]["files"][at]["state"]);
    assert_eq!(json!([report["sound"], states]), json!([true, ["mended", "sound"]]), "{report}");

    for revision in [&commit, "main"] {
        hub.origin.decides(&format!("/hub/org/m/resolve/{revision}/two"), |_| Reply::status(503));
    }
    let _writer = flip_on_disk(&cache, offset_of(&cache, &bodies[1][1000..1032]));
    let (code, text) = code_and_output(&setup, "verify huggingface:org/m");
    assert!(
        code == 1 && text.contains("two: missing (was damaged)") && text.contains("warm"),
        "{text}"
    );

    assert_eq!(code_and_output(&setup, "verify huggingface:org/m").0, 1);
    assert_eq!(
        code_and_output(&setup, "verify huggingface:").0,
        0,
        "what is stored is sound, and nothing is kept"
    );
    for (words, expected) in
        [("verify", 2), ("verify org/m", 2), ("verify huggingface:org/other", 1)]
    {
        assert_eq!(code_and_output(&setup, words).0, expected, "{words}");
    }
}

#[test]
fn one_read_of_the_disk_serves_the_checksums_and_the_digest() {
    /// Flipping these bits leaves a CRC-32C as it is.
    const CRC_POLYNOMIAL: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];
    // A body in one piece, and one in slices.
    for len in [300_000, 20_000_000] {
        let hub = Publisher::start();
        let body = random_bytes(1, len);
        hub.push_model("org/m", &[("one", &body)]);
        let setup = Setup::start(&hub.routes(), &[]);
        assert_eq!(code_and_output(&setup, "warm huggingface:org/m").0, 0);
        let verify =
            || json_of(&setup, &["verify", "huggingface:org/m"])["artifacts"][0]["state"].take();
        let all_reads = || {
            let stats = setup.node.stats();
            stats["cache"]["scrubbed_bytes"].as_u64().unwrap()
                + stats["zero_copy"]["pread_bytes"].as_u64().unwrap()
        };
        let reads_before = all_reads();
        assert_eq!(verify(), "sound");
        let read_bytes = all_reads() - reads_before;
        assert!((len as u64..len as u64 + 100_000).contains(&read_bytes), "{read_bytes} of {len}");
        assert!(json_of(&setup, &["stat", "huggingface:org/m"])["files"][0]["checked_ms"].is_u64());

        let cache = setup.dir.path().join("cache");
        let place = &body[len - 32..];
        let offset = offset_of(&cache, place);
        let wrong: Vec<_> =
            place.iter().zip(CRC_POLYNOMIAL).map(|(byte, bits)| byte ^ bits).collect();
        let writer = fs::File::options().write(true).open(&cache).unwrap();
        writer.write_all_at(&wrong, offset).unwrap();
        assert_eq!(verify(), "mended", "{len}");
    }
}

#[test]
fn an_unusable_file_of_checks_is_reported_and_an_absent_one_is_not() {
    let hub = Publisher::start();
    let body = random_bytes(1, 300_000);
    hub.push_model("org/m", &[("one", &body)]);
    let warnings = ["a file cannot be read", "a file ends in a partial record"];
    // The node reads `checks` at its first use. A file below that name makes it a folder, which cannot be read.
    for (name, expected) in
        [("other", [false, false]), ("checks/other", [true, false]), ("checks", [false, true])]
    {
        let setup = Setup::start(&hub.routes(), &[]);
        let path = setup.dir.path().join("cache.data").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x").unwrap();
        for command in ["warm", "verify"] {
            let (code, text) = code_and_output(&setup, &format!("{command} huggingface:org/m"));
            assert_eq!(code, 0, "{text}");
        }
        let log = setup.log();
        assert_eq!(warnings.map(|warning| log.contains(warning)), expected, "{name}: {log}");
    }
}
