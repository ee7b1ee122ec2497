//! cargo, with a sparse index whose downloads lie on a second server.
use super::site::Site;

const CRATE: &str = r#"
mkdir -p demo-1.0.0/src index/de/mo files/demo
cp "$PAYLOAD" demo-1.0.0
touch demo-1.0.0/src/lib.rs
printf '[package]\nname = "demo"\nversion = "1.0.0"\n' > demo-1.0.0/Cargo.toml
tar -czf files/demo/1.0.0.crate demo-1.0.0
printf '{"dl": "http://%s/files/{crate}/{version}.crate"}' $SERVER > index/config.json
printf '{"name": "demo", "vers": "1.0.0", "deps": [], "features": {}, "cksum": "%.64s"}\n' "$(sha256sum files/demo/*)" > index/de/mo/demo
"#;

const CARGO: &str = r#"
mkdir .cargo src
touch src/lib.rs
printf '[package]\nname = "user"\n[workspace]\n[dependencies]\ndemo = "1"\n' > Cargo.toml
cat > .cargo/config.toml <<END
source = { crates-io.replace-with = "straightway", straightway.registry = "sparse+http://$NODE/crates/" }
END
CARGO_NET_RETRY=0 cargo fetch
tar -xzOf .cargo/registry/cache/*/demo-1.0.0.crate demo-1.0.0/payload.bin > got
"#;

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn cargo_fetches_a_crate() {
    let site = Site::new();
    let index = site.static_server();
    let files = site.static_server();
    site.fill(&files, CRATE);
    site.mirror("crates", "/index/", vec![index, files]).serves(CARGO);
}
