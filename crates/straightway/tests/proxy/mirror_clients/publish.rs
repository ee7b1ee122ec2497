//! uv, npm and pnpm publish to a mirror with own names, and install from it.
use super::pypi::WHEEL;
use super::site::Site;
use crate::clients::are_there;

const UV: &str = "
export UV_NO_CONFIG=1 UV_NO_CACHE=1 UV_PYTHON_DOWNLOADS=never UV_HTTP_RETRIES=0
uv publish --publish-url http://$NODE/pypi/ --token unused packages/*
uv pip install --default-index http://$NODE/pypi/simple/ --python python3 --target site demo
cp site/demo/payload.bin got
";

const NODE_CLIENT: &str = r#"
mkdir demo
cp "$PAYLOAD" demo
echo '{"name": "demo", "version": "1.0.0"}' > demo/package.json
printf 'registry=http://%s/npm/\n//%s/npm/:_authToken=unused\n' $NODE $NODE > .npmrc
printf 'audit=false\nfetch-retries=0\ngit-checks=false\nupdate-notifier=false\n' >> .npmrc
(cd demo; $CLIENT publish --registry http://$NODE/npm/)
echo '{}' > package.json
$CLIENT add --registry http://$NODE/npm/ demo
cp node_modules/demo/payload.bin got
"#;

fn publishes_and_installs(kind: &str, script: &str) {
    let site = Site::new();
    let server = site.static_server();
    let route =
        format!("[[route]]\nmirror = '{kind}'\norigin = '{}'\nown_names = ['demo']", server.url());
    site.route(&route, vec![server]).check("team", script);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn uv_publishes_a_wheel() {
    if are_there(&["uv", "python3"]) {
        publishes_and_installs("pypi", &format!("mkdir packages{WHEEL}{UV}"));
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn npm_and_pnpm_publish_a_package() {
    for client in ["npm", "pnpm"].into_iter().filter(|client| are_there(&[client])) {
        publishes_and_installs("npm", &format!("CLIENT={client}{NODE_CLIENT}"));
    }
}
