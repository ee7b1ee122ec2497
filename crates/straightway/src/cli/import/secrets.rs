//! Detects files and folders that usually hold secrets, such as `.env`, so that `import --as` does not publish them.
use std::fs::File;
use std::path::Path;

use super::scan::name_of;
use super::source::read_up_to;

/// Space-separated, lowercase names of files and folders that usually hold secrets. They also match with a suffix, as in `.env.local` and
/// `.netrc~`.
const SECRET_NAME_STEMS: &str = ".env .envrc .secret .secrets .token .hf_token .huggingface .kaggle .netrc _netrc .git-credentials \
    .npmrc .pypirc .pgpass .htpasswd .vault-token .ssh .gnupg .aws .azure .boto .s3cfg .kube .docker .dockercfg \
    .bash_history .zsh_history .python_history id_rsa id_dsa id_ecdsa id_ed25519 stored_tokens kaggle.json rclone.conf \
    credentials.json application_default_credentials.json secrets.json secrets.toml secrets.yaml secrets.yml";
/// Names of credential files that must match exactly, because a prefix match would also catch files such as `tokenizer.json`.
const SECRET_FILE_NAMES: [&str; 4] = ["token", "credentials", "hf_token", "hf_token.txt"];
const JSON_PREFIXES: [&str; 2] = ["client_secret", "service-account"];
const SECRET_EXTENSIONS: [&str; 4] = ["env", "p12", "pfx", "ppk"];
/// Extensions that mark a credentials file as safe to share, as in `.env.example`.
const PUBLIC_EXTENSIONS: [&str; 4] = ["example", "sample", "template", "pub"];
/// File extensions that may indicate a private key. Certificates and model data use them too, so the file's content is also checked.
const KEY_EXTENSIONS: [&str; 2] = ["pem", "key"];
/// Maximum number of bytes that are searched for a private key, which may follow a chain of certificates.
const MAX_KEY_BYTES: u64 = 64 << 10;

/// Whether a file or folder holds secrets by convention. A symbolic link is judged by its target too.
pub(super) fn may_contain_secrets(path: &Path) -> bool {
    is_secret(path)
        || path.is_symlink() && path.canonicalize().is_ok_and(|target| is_secret(&target))
}

fn is_secret(path: &Path) -> bool {
    let name = name_of(path).to_ascii_lowercase();
    let (_, extension) = name.rsplit_once('.').unwrap_or_default();
    let mut suffixes = SECRET_NAME_STEMS.split(' ').filter_map(|stem| name.strip_prefix(stem));
    let has_stem =
        suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with(['.', '-', '_', '~', ' ']));
    has_stem && !PUBLIC_EXTENSIONS.contains(&extension)
        || SECRET_FILE_NAMES.contains(&name.as_str()) && !path.is_dir()
        || extension == "json" && JSON_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || SECRET_EXTENSIONS.contains(&extension)
        || KEY_EXTENSIONS.contains(&extension) && has_private_key(path)
}

fn has_private_key(path: &Path) -> bool {
    let read = || read_up_to(&mut File::open(path)?, MAX_KEY_BYTES);
    // Read only regular files, because opening a named pipe would block.
    path.is_file()
        && read().is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("PRIVATE KEY-----"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_told_from_the_files_of_models() {
        let folder = tempfile::tempdir().unwrap();
        let judge = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            may_contain_secrets(&path)
        };
        for name in [
            ".env",
            ".ENV",
            ".env.local",
            ".env~",
            "prod.env",
            "_netrc",
            "id_rsa",
            "token",
            "credentials",
            "HF_TOKEN",
            "hf_token.txt",
            "client_secret_1.json",
            "service-account.json",
        ] {
            assert!(judge(name, ""), "{name}");
        }
        for name in [
            ".env.example",
            ".dockerignore",
            "env",
            "tokens.txt",
            "id_rsa.pub",
            "a.key",
            "tokenizer.json",
            "token_ids.txt",
        ] {
            assert!(!judge(name, ""), "{name}");
        }
        assert!(judge("a.pem", "-----BEGIN EC PRIVATE KEY-----"));
        assert!(!judge("a.pem", "-----BEGIN CERTIFICATE-----"));
    }
}
