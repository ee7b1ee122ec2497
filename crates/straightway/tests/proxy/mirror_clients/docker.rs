//! skopeo and containerd's `ctr`, with the registry of the project distribution.
use super::site::{Mirror, Site};
use crate::clients::are_there;

pub(super) const REGISTRY: &str = "
cat >> config.yml <<END
version: 0.1
storage: { filesystem: { rootdirectory: $HOME/storage } }
http: { addr: '127.0.0.1:$PORT' }
END
exec docker-registry serve config.yml
";

/// Lets only alice and bob in. The hash is bcrypt of `s3cret`.
const HTPASSWD: &str = r#"
printf '%s:$2b$04$abcdefghijklmnopqrstuuLZYjhNQAOdpbzt4WxWlUHjv1wsyH5DG\n' alice bob > htpasswd
echo "auth: { htpasswd: { realm: test, path: $HOME/htpasswd } }" > config.yml
"#;

/// Defines `copy`. Even for root, skopeo then keeps in the home what it knows of blobs.
const SKOPEO: &str = r#"
touch registries.conf
export CONTAINERS_REGISTRIES_CONF=$HOME/registries.conf _CONTAINERS_ROOTLESS_UID=1
copy() { skopeo --insecure-policy copy --src-tls-verify=false --dest-tls-verify=false "$@"; }
"#;

const PUSH: &str = r#"
cp "$PAYLOAD" .
tar -czf layer.tar.gz payload.bin
copy --dest-creds alice:s3cret tarball:layer.tar.gz docker://$SERVER/acme/demo:latest
"#;

/// The layer is the largest file.
const PULL: &str = "
copy $login docker://$NODE/acme/demo:latest dir:image
tar -xzOf image/$(ls -S image | head -n 1) payload.bin > got
";

/// `inspect` reads the list of tags. With this setting, `copy` looks for a signature and accepts only a 404 in its place.
const PROBE: &str = r#"
skopeo inspect --tls-verify=false --no-creds docker://$NODE/acme/demo:latest | grep '"latest"'
mkdir -p .config/containers/registries.d
echo 'default-docker: { use-sigstore-attachments: true }' > .config/containers/registries.d/all.yaml
login=--src-no-creds
"#;

/// A containerd of its own, which only stores content. It resolves the tag, and then asks for the manifest by its digest.
const CTR: &str = r#"
cat > containerd.toml <<END
version = 2
root = "$HOME/root"
state = "$HOME/state"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
grpc = { address = "$HOME/containerd.sock", uid = $(id -u), gid = $(id -g) }
ttrpc = { address = "$HOME/ttrpc.sock", uid = $(id -u), gid = $(id -g) }
END
mkfifo log
containerd --config containerd.toml > log 2>&1 &
trap "kill $!" EXIT
exec 3< log
sed -un '/successfully booted/q' <&3
cat <&3 > containerd.log &
ctr --address containerd.sock content fetch --plain-http "$NODE/acme/demo:latest"
blobs=root/io.containerd.content.v1.content/blobs/sha256
tar -xzOf "$blobs/$(ls -S $blobs | head -n 1)" payload.bin > got
"#;

fn start<'a>(site: &'a Site, settings: &str) -> Mirror<'a> {
    let server = site.real_server(&[settings, REGISTRY].concat());
    site.fill(&server, &[SKOPEO, PUSH].concat());
    site.mirror("docker", "", vec![server])
}

fn pull(login: &str) -> String {
    format!("login={login}{SKOPEO}{PULL}")
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn skopeo_pulls_from_a_registry() {
    if !are_there(&["skopeo", "docker-registry"]) {
        return;
    }
    start(&Site::new(), "").serves(&pull("--src-no-creds"));
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn ctr_pulls_what_skopeo_has_pushed() {
    if are_there(&["ctr", "containerd", "skopeo"]) {
        let site = Site::new();
        let mirror = site.mirror("docker", "", vec![site.static_server()]);
        mirror.add_to_route("own_names = ['acme/*']");
        let client = [SKOPEO, &PUSH.replace("$SERVER", "$NODE"), CTR].concat();
        assert_eq!(mirror.downloads("pipeline", &client), 0);
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn ctr_pulls_from_a_registry() {
    if are_there(&["ctr", "containerd", "skopeo", "docker-registry"]) {
        start(&Site::new(), "").serves(CTR);
        start(&Site::new(), "").serves_after(&pull("--src-no-creds"), CTR);
        start(&Site::new(), "").serves_after_warm("docker:acme/demo", CTR);
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn skopeo_pulls_from_a_private_registry_only_with_a_password() {
    if !are_there(&["skopeo", "docker-registry"]) {
        return;
    }
    let site = Site::new();
    let mut mirror = start(&site, HTPASSWD);
    let [alice, bob] = ["alice", "bob"].map(|user| pull(&format!("--src-creds={user}:s3cret")));
    let strangers =
        [("anonymous", pull("--src-no-creds")), ("mistaken", pull("--src-creds=alice:wrong"))];
    mirror.downloads_once(&alice);
    assert_eq!(mirror.downloads("bob", &bob), 0, "downloads for a second user");
    for (machine, client) in &strangers {
        let message = mirror.fetch(machine, client).err().unwrap_or_default();
        assert!(
            message.contains("unauthorized: the registry"),
            "{machine} is not refused: {message}"
        );
    }
    mirror.stop_servers();
    assert_eq!(mirror.downloads("without-server", &alice), 0);
    for (machine, client) in &strangers {
        let machine = format!("{machine}-without-server");
        assert!(mirror.fetch(&machine, client).is_err(), "{machine} got the image");
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn skopeo_logs_in_with_the_token_of_the_node() {
    if !are_there(&["skopeo", "docker-registry"]) {
        return;
    }
    let site = Site::new();
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "t0ken").unwrap();
    let server = site.real_server(REGISTRY);
    site.fill(&server, &[SKOPEO, PUSH].concat());
    let file = token.path().display();
    let origin = server.url();
    let settings = format!(
        "private = ['/v2/']\n[[token]]\nfile = '{file}'\naccess = 'read'\n[[route]]\nmirror = 'docker'\norigin = '{origin}'"
    );
    let mirror = site.route(&settings, vec![server]);
    mirror.downloads_once(&pull("--src-creds=any:t0ken"));
    for (machine, login) in [("anonymous", "--src-no-creds"), ("mistaken", "--src-creds=any:wrong")]
    {
        assert!(mirror.fetch(machine, &pull(login)).is_err(), "{machine} got the image");
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn skopeo_lists_tags_and_looks_for_a_signature_at_both_sites() {
    if are_there(&["skopeo", "docker-registry"]) {
        start(&Site::new(), "").serves_at_both_sites(&[SKOPEO, PROBE, PULL].concat());
    }
}
