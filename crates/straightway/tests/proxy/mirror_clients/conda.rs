//! micromamba, with a channel of static files.
use super::site::Site;
use crate::clients::are_there;

pub(super) const CHANNEL: &str = r#"
mkdir -p info acme/noarch acme/linux-64
cp "$PAYLOAD" .
about='"name": "demo", "version": "1.0", "build": "0", "build_number": 0, "depends": [], "noarch": "generic", "subdir": "noarch"'
echo "{$about}" > info/index.json
echo payload.bin > info/files
package=demo-1.0-0.tar.bz2
python3 -m tarfile -c acme/noarch/$package info payload.bin
cd acme/noarch
printf '{"packages": {"%s": {%s, "size": %s, "sha256": "%.64s"}}}' $package "$about" $(wc -c < $package) "$(sha256sum $package)" \
    > repodata.json
echo '{"packages": {}}' > ../linux-64/repodata.json
"#;

pub(super) const MICROMAMBA: &str = "
export MAMBA_ROOT_PREFIX=$HOME/mamba
micromamba create --no-rc -y -p ./made --platform linux-64 --override-channels -c acme demo
cp made/payload.bin got
";

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn micromamba_installs_a_package() {
    if !are_there(&["micromamba", "python3"]) {
        return;
    }
    let site = Site::new();
    let server = site.static_server();
    site.fill(&server, CHANNEL);
    // Unlike conda, it does not read `CONDA_CHANNEL_ALIAS`.
    let client = ["export MAMBA_CHANNEL_ALIAS=http://$NODE/conda", MICROMAMBA].concat();
    site.mirror("conda", "", vec![server]).serves(&client);
}
