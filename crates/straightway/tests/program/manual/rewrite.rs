//! Changes an example so that it stays on loopback, within a temporary folder, and small.
use super::stand_in;

/// Of every node.
pub(super) const CACHE_SIZE: &str = "16MiB";
/// For every `--max-object`.
const MAX_OBJECT: &str = "6MiB";
const LOOPBACK: &str = "127.0.0.1";

/// What takes the place of the documented addresses.
pub(super) struct Addresses {
    /// Of the data listener. That of the admin listener is the next one.
    pub(super) port: u16,
    pub(super) tls_port: u16,
    /// Host and port of the stand-in for all other servers.
    pub(super) stand_in: String,
}

impl Addresses {
    /// Panics if the script could still reach another machine.
    pub(super) fn script(&self, script: &str) -> String {
        let mut script = self.text(script);
        for folder in ["etc", "srv", "usr", "var"] {
            for before in [' ', '"'] {
                script =
                    script.replace(&format!("{before}/{folder}/"), &format!("{before}{folder}/"));
            }
        }
        for flag in ["--size ", "--size=", "STRAIGHTWAY_SIZE="] {
            script = replace_values(&script, flag, |_| CACHE_SIZE.to_owned());
        }
        script = replace_values(&script, "--max-object ", |_| MAX_OBJECT.to_owned());
        for flag in ["--mirror ", "--mirror=", "STRAIGHTWAY_MIRROR="] {
            script = replace_values(&script, flag, |kinds| self.with_urls(kinds));
        }
        script =
            script.lines().map(|line| self.list_with_urls(line)).collect::<Vec<_>>().join("\n");
        let keys = |key| script.matches(key).count();
        assert!(
            keys("mirror =") <= keys("origin =") + keys("\nmirror = ["),
            "give each mirror an origin: {script}"
        );
        for rest in script.split("://").skip(1) {
            let host = host_of(rest);
            assert!(host.is_empty() || host.starts_with("127.0.0.1:"), "{host} is not on loopback");
        }
        script
    }

    /// Replaces addresses and placeholders, also in shown output.
    pub(super) fn text(&self, text: &str) -> String {
        let mut text = text.replace("127.0.0.1:3000", &self.stand_in);
        for (documented, port) in
            [(8080, self.port), (8081, self.port + 1), (8085, 0), (8443, self.tls_port), (8444, 0)]
        {
            for host in [LOOPBACK, "localhost", "node", "cache.example", "10.0.0.1"] {
                text = text.replace(&format!("{host}:{documented}"), &format!("{LOOPBACK}:{port}"));
            }
            for before in [' ', '"'] {
                text = text.replace(
                    &format!("{before}:{documented}"),
                    &format!("{before}{LOOPBACK}:{port}"),
                );
            }
        }
        for scheme in ["http://", "https://"] {
            let hosts: Vec<_> = text.split(scheme).skip(1).map(authority_of).collect();
            let known = hosts.into_iter().filter(|authority| {
                let name = host_of(authority).split(':').next().unwrap_or_default();
                name.ends_with(".example") || name == "huggingface.co"
            });
            text = known.fold(text.clone(), |text, authority| {
                let local = authority.replace(host_of(authority), &self.stand_in);
                text.replacen(&format!("{scheme}{authority}"), &format!("http://{local}"), 1)
            });
        }
        // The names of images are checked, and so must be valid.
        text.replace("docker:HOST/OWNER/", &format!("docker:{}/owner/", self.stand_in))
            .replace("IMAGE", "image")
            .replace("sha256:HEX", &stand_in::image_digest())
    }

    /// Gives each mirror a URL if this is the list of mirrors in a settings file.
    fn list_with_urls(&self, line: &str) -> String {
        let Some(rest) = line.strip_prefix("mirror = [") else { return line.to_owned() };
        let (list, _) = rest.split_once(']').expect("the list is on one line");
        let mirrors = self.with_urls(&list.replace(['"', ' '], ""));
        format!("mirror = {:?}", mirrors.split(',').collect::<Vec<_>>())
    }

    fn with_urls(&self, kinds: &str) -> String {
        let mirrors = kinds.split(',').map(|kind| {
            if kind.contains('=') {
                kind.to_owned()
            } else if kind == "pypi" {
                // At the hub's URL, its files would be listed as the hub's.
                format!("{kind}=http://{}/python/simple", self.stand_in)
            } else {
                format!("{kind}=http://{}", self.stand_in)
            }
        });
        mirrors.collect::<Vec<_>>().join(",")
    }
}

/// Of a URL without its scheme.
fn authority_of(rest: &str) -> &str {
    let end = rest.find(|c: char| !c.is_alphanumeric() && !".-:@[]$".contains(c));
    &rest[..end.unwrap_or(rest.len())]
}

fn host_of(rest: &str) -> &str {
    authority_of(rest).rsplit('@').next().unwrap_or_default()
}

/// Changes the word behind each `flag`.
fn replace_values(script: &str, flag: &str, change: impl Fn(&str) -> String) -> String {
    let mut pieces = script.split(flag);
    let first = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(first, |script, piece| {
        let piece = piece.trim_start();
        let (value, rest) = piece.split_at(piece.find(char::is_whitespace).unwrap_or(piece.len()));
        format!("{script}{flag}{}{rest}", change(value))
    })
}

fn rewritten(script: &str) -> String {
    Addresses { port: 10, tls_port: 20, stand_in: "127.0.0.1:30".to_owned() }.script(script)
}

#[test]
fn a_mirror_without_a_url_gets_the_stand_in() {
    assert_eq!(
        rewritten(
            "serve --mirror  docker,pypi=https://index.example/simple --mirror=github --listen :8080"
        ),
        "serve --mirror docker=http://127.0.0.1:30,pypi=http://127.0.0.1:30/simple \
         --mirror=github=http://127.0.0.1:30 --listen 127.0.0.1:10"
    );
    assert_eq!(
        rewritten("listen = \":8443\"\nmirror = [\"docker\"]"),
        "listen = \"127.0.0.1:20\"\nmirror = [\"docker=http://127.0.0.1:30\"]"
    );
}

#[test]
fn scripts_that_could_leave_the_machine_are_refused() {
    for script in ["curl https://other.invalid/a", "echo 'mirror = \"docker\"' > straightway.toml"]
    {
        assert!(std::panic::catch_unwind(|| rewritten(script)).is_err(), "{script}");
    }
}
