//! skopeo, with a mirror on a private path of the node.
use super::site::Site;
use crate::clients::are_there;

const REGISTRY: &str = "
cat > config.yml <<END
version: 0.1
storage: { filesystem: { rootdirectory: $HOME/storage } }
http: { addr: '127.0.0.1:$PORT' }
END
exec docker-registry serve config.yml
";

const SKOPEO: &str = r#"
touch registries.conf
export CONTAINERS_REGISTRIES_CONF=$HOME/registries.conf _CONTAINERS_ROOTLESS_UID=1
copy() { skopeo --insecure-policy copy --src-tls-verify=false --dest-tls-verify=false "$@"; }
"#;

const PUSH: &str = r#"
cp "$PAYLOAD" .
tar -czf layer.tar.gz payload.bin
copy tarball:layer.tar.gz docker://$SERVER/acme/demo:latest
"#;

const PULL: &str = "
copy $login docker://$NODE/acme/demo:latest dir:image
tar -xzOf image/$(ls -S image | head -n 1) payload.bin > got
";

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn skopeo_logs_in_with_the_token_of_the_node() {
    if !are_there(&["skopeo", "docker-registry"]) {
        return;
    }
    let (site, token) = (Site::new(), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&token, "t0ken").unwrap();
    let server = site.real_server(REGISTRY);
    site.fill(&server, &[SKOPEO, PUSH].concat());
    let (file, origin) = (token.path().display(), server.url());
    let settings = format!(
        "private = ['/v2/']\n[[token]]\nfile = '{file}'\naccess = 'read'\n[[route]]\nmirror = 'docker'\norigin = '{origin}'"
    );
    let mirror = site.route(&settings, vec![server]);
    let pull = |login: &str| format!("login={login}{SKOPEO}{PULL}");
    mirror.downloads_once(&pull("--src-creds=any:t0ken"));
    for (machine, login) in [("anonymous", "--src-no-creds"), ("mistaken", "--src-creds=any:wrong")]
    {
        assert!(mirror.fetch(machine, &pull(login)).is_err(), "{machine} got the image");
    }
}
