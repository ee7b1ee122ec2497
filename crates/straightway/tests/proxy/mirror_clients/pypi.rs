//! pip and uv, with pypiserver and devpi.
use super::server::{Server, sha256};
use super::site::{Mirror, Site};
use crate::clients::are_there;
use crate::origins::Reply;

pub(super) const WHEEL: &str = r#"
mkdir demo demo-1.0.dist-info
cp "$PAYLOAD" demo
printf 'Metadata-Version: 2.1\nName: demo\nVersion: 1.0\n' > demo-1.0.dist-info/METADATA
printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' > demo-1.0.dist-info/WHEEL
printf '%s,,\n' demo/* demo-1.0.dist-info/* demo-1.0.dist-info/RECORD > demo-1.0.dist-info/RECORD
python3 -m zipfile -c packages/demo-1.0-py3-none-any.whl demo demo-1.0.dist-info
"#;

const PYPISERVER: &str = "
mkdir packages
exec pypi-server run --host 127.0.0.1 --port $PORT --disable-fallback --hash-algo sha256 packages
";

const DEVPI: &str = "
mkdir packages
devpi-init --serverdir state --no-root-pypi --root-passwd s3cret
exec devpi-server --serverdir state --host 127.0.0.1 --port $PORT --offline-mode
";

/// Makes a user, its index without bases, and a release.
const UPLOAD_TO_DEVPI: &str = r#"
ask() { curl -q --fail-with-body -sS -H 'Accept: application/json' "$@"; }
ask -u root:s3cret -X PUT -H 'Content-Type: application/json' -d '{"password": "s3cret"}' http://$SERVER/acme
ask -u acme:s3cret -X PUT -H 'Content-Type: application/json' -d '{"bases": []}' http://$SERVER/acme/dev
ask -u acme:s3cret -F :action=file_upload -F name=demo -F version=1.0 -F content=@packages/demo-1.0-py3-none-any.whl \
    http://$SERVER/acme/dev/
"#;

/// The null device is the one file that keeps pip from reading others.
const PIP: &str = "
export PIP_CONFIG_FILE=/dev/null PIP_INDEX_URL=http://$NODE/pypi/simple/
pip3 install --disable-pip-version-check --no-cache-dir --retries 0 --target site demo
cp site/demo/payload.bin got
";

const UV: &str = "
export UV_DEFAULT_INDEX=http://$NODE/pypi/simple/ UV_HTTP_RETRIES=0
uv pip install --no-config --no-cache --no-python-downloads --python python3 --target site demo
cp site/demo/payload.bin got
";

/// The first machine makes the lock file. Later ones change only the node's address in it.
const UV_WITH_LOCK_FILE: &str = r#"
export UV_DEFAULT_INDEX=http://$NODE/pypi/simple/ UV_HTTP_RETRIES=0
export UV_NO_CONFIG=1 UV_NO_CACHE=1 UV_PYTHON_DOWNLOADS=never UV_PYTHON=python3
printf '[project]\nname = "app"\nversion = "1"\ndependencies = ["demo"]\n' > pyproject.toml
if [ ! -f ../shared.lock ]; then
    uv lock
    sed "s|//$NODE/|//NODE/|g" uv.lock > ../shared.lock
fi
sed "s|//NODE/|//$NODE/|g" ../shared.lock > uv.lock
uv sync --frozen
cp .venv/lib/*/site-packages/demo/payload.bin got
"#;

fn with_pypiserver(program: &str, client: &str) {
    if !are_there(&[program, "python3", "pypi-server"]) {
        return;
    }
    start_pypiserver(&Site::new()).serves(client);
    start_pypiserver(&Site::new()).serves_after_warm("pypi:demo", client);
}

fn start_pypiserver(site: &Site) -> Mirror<'_> {
    let server = site.real_server(PYPISERVER);
    site.fill(&server, WHEEL);
    site.mirror("pypi", "/simple/", vec![server])
}

fn with_devpi(program: &str, client: &str) {
    if !are_there(&[program, "python3", "curl", "devpi-server"]) {
        return;
    }
    let site = Site::new();
    let server = site.real_server(DEVPI);
    site.fill(&server, WHEEL);
    site.fill(&server, UPLOAD_TO_DEVPI);
    site.mirror("pypi", "/acme/dev/+simple/", vec![server]).serves(client);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn pip_installs_from_pypiserver() {
    with_pypiserver("pip3", PIP);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn uv_installs_from_pypiserver() {
    with_pypiserver("uv", UV);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn pip_installs_from_devpi() {
    with_devpi("pip3", PIP);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn uv_installs_from_devpi() {
    with_devpi("uv", UV);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn a_lock_file_of_uv_with_a_wheel_on_another_host_works_at_both_sites() {
    if !are_there(&["uv", "python3"]) {
        return;
    }
    let site = Site::new();
    let file = "demo-1.0-py3-none-any.whl";
    let storage = site.static_server();
    site.fill(&storage, &["mkdir packages", WHEEL, "cp packages/* ."].concat());
    let link = format!("{}/packages/{file}#sha256={}", storage.url(), sha256(&site.files()[file]));
    let index = Server::scripted(move |_| {
        Reply::ok(format!("<a href=\"{link}\">{file}</a>")).with("content-type: text/html")
    });
    site.mirror("pypi", "/simple/", vec![index, storage]).serves_at_both_sites(UV_WITH_LOCK_FILE);
}
