//! The key of a route reaches the lists that an offline mirror of apt writes. The tests of the kind check the signature's bytes.
use super::node::Mirror;
use crate::origins::Origin;
use crate::origins::kinds::sha256;

/// The fixed start of an Ed25519 key in PKCS #8, and 32 bytes of 7.
const KEY: &str = "MC4CAQAwBQYDK2VwBCIEIAcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH";
const SIGNED_RELEASE: &str = "/apt/dists/stable/InRelease";

#[test]
fn an_offline_mirror_signs_and_publishes_only_with_the_key_of_its_route() {
    let archive = Origin::start();
    let route = format!("[[route]]\nmirror = 'apt'\norigin = '{}'\n", archive.url());
    let mirror = Mirror::start(&route, &["--size", "64MiB", "--offline"]);
    for path in [SIGNED_RELEASE, "/apt/straightway.asc"] {
        assert_ne!(mirror.get(path, &[]).status, 200, "{path}");
    }

    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &key,
        format!("-----BEGIN PRIVATE KEY-----\n{KEY}\n-----END PRIVATE KEY-----\n"),
    )
    .unwrap();
    mirror.reload(&format!("{route}signing_key_file = '{}'\n", key.path().display()));
    let release = mirror.text(SIGNED_RELEASE, &[]);
    assert!(release.contains("\nSuite: stable\n"), "{release}");
    assert!(release.ends_with("-----END PGP SIGNATURE-----\n"), "{release}");
    assert_eq!(
        sha256(mirror.text("/apt/straightway.asc", &[]).as_bytes()),
        "0fddb605ee80f1d9d45df901f5eafd7bedf4d32738d93eb8e888b30830ea4ec3"
    );
}
