//! helm and oras, which keep other things than images in a registry.
use super::docker::REGISTRY;
use super::site::{Mirror, Site};
use crate::clients::are_there;

const PUSH_CHARTS: &str = r#"
mkdir demo
cp "$PAYLOAD" demo
for version in 1.2.0 2.0.0; do
    printf 'apiVersion: v2\nname: demo\nversion: %s\n' $version > demo/Chart.yaml
    helm package demo
    helm push --plain-http demo-$version.tgz oci://$SERVER/charts
done
"#;

/// For a range of versions, helm reads the list of tags.
const HELM: &str = "
helm pull --plain-http --version '^1.0' oci://$NODE/charts/demo
tar -xzOf demo-1.2.0.tgz demo/payload.bin > got
";

/// If the registry has no API for referrers, oras lists them under a tag that is named after their subject.
const PUSH_FILES: &str = r#"
cp "$PAYLOAD" .
echo parts > sbom.txt
oras push --plain-http $SERVER/acme/demo:1 payload.bin
oras attach --plain-http --artifact-type application/vnd.acme.sbom $SERVER/acme/demo:1 sbom.txt
"#;

/// The last digest in the tree is that of the referrer.
const ORAS: &str = r"
oras pull --plain-http $NODE/acme/demo:1
oras discover --plain-http $NODE/acme/demo:1 | tee tree
grep -q application/vnd.acme.sbom tree
oras pull --plain-http $NODE/acme/demo@$(grep -o 'sha256:[0-9a-f]*' tree | tail -n 1)
grep -q parts sbom.txt
cp payload.bin got
";

fn start<'a>(site: &'a Site, push: &str) -> Mirror<'a> {
    let server = site.real_server(REGISTRY);
    site.fill(&server, push);
    site.mirror("docker", "", vec![server])
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn helm_finds_a_chart_by_a_range_of_versions() {
    if are_there(&["helm", "docker-registry"]) {
        start(&Site::new(), PUSH_CHARTS).serves(HELM);
        start(&Site::new(), PUSH_CHARTS).serves_after_warm("docker:charts/demo:1.2.0", HELM);
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn oras_pulls_a_file_and_discovers_its_referrer() {
    if are_there(&["oras", "docker-registry"]) {
        start(&Site::new(), PUSH_FILES).serves(ORAS);
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn oras_discovers_the_referrer_of_a_warmed_file() {
    if are_there(&["oras", "docker-registry"]) {
        start(&Site::new(), PUSH_FILES).serves_after_warm("docker:acme/demo:1", ORAS);
    }
}
