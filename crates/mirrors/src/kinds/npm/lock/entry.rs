//! [`NpmEntry`]: what the locks of npm, pnpm and Yarn say about a package of an npm registry.
use data_encoding::{BASE64, HEXLOWER};

use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{
    LockedPackage, MAX_ENTRY_BYTES, ParsedLockFile, strip_url_secrets,
};

/// Maximum number of hashes per package.
const MAX_HASHES: usize = 16;

/// One package entry in an npm, pnpm or Yarn lock file. Missing fields are empty strings, and lists are space-separated.
#[derive(Default)]
pub(super) struct NpmEntry {
    pub(super) name: String,
    pub(super) version: String,
    /// The package's download location, usually a tarball URL.
    pub(super) resolved: String,
    pub(super) integrity: String,
    os: String,
    cpu: String,
    libc: String,
}

impl NpmEntry {
    /// Sets `field`, named as in `package-lock.json`. For the list fields `os`, `cpu` and `libc`, appends `value` instead.
    pub(super) fn set(&mut self, field: &str, value: &str) {
        match field {
            "name" => value.clone_into(&mut self.name),
            "version" => value.clone_into(&mut self.version),
            "resolved" => value.clone_into(&mut self.resolved),
            "integrity" => value.clone_into(&mut self.integrity),
            "os" => self.os.extend([" ", value]),
            "cpu" => self.cpu.extend([" ", value]),
            "libc" => self.libc.extend([" ", value]),
            _ => {}
        }
    }

    pub(super) fn is_platform_specific(&self) -> bool {
        [&self.os, &self.cpu, &self.libc].iter().any(|list| !list.trim().is_empty())
    }

    /// Whether npm would install this package on `machine`. In `os`, `cpu` and `libc`, `!` excludes a value.
    pub(super) fn runs_on(&self, machine: &TargetMachine) -> bool {
        let allows = |list: &str, value: &str| {
            let words = || list.split_whitespace();
            !words().any(|word| word.strip_prefix('!') == Some(value))
                && (words().any(|word| word == value || word == "any")
                    || words().all(|word| word.starts_with('!')))
        };
        let cpu = match &*machine.architecture {
            "amd64" => "x64",
            "386" => "ia32",
            "ppc64le" => "ppc64",
            same => same,
        };
        machine.is_any_platform()
            || allows(&self.os, if machine.os == "windows" { "win32" } else { &machine.os })
                && allows(&self.cpu, cpu)
                && machine.libc.as_ref().is_none_or(|libc| allows(&self.libc, libc))
    }

    /// Adds this package to `lock` for the `machines` that it supports. If `is_required` is set, the package manager downloads it even on
    /// unsupported platforms, so it is added for all machines.
    pub(super) fn add_to(
        &self,
        lock: &mut ParsedLockFile,
        machines: &[TargetMachine],
        is_required: bool,
    ) -> Result<(), String> {
        let target_machines: Vec<_> = machines
            .iter()
            .filter(|machine| is_required || self.runs_on(machine))
            .cloned()
            .collect();
        if target_machines.is_empty() {
            return Ok(());
        }
        let Self { name, version, resolved, integrity, .. } = self;
        if name.len() + version.len() + resolved.len() > MAX_ENTRY_BYTES {
            return Err(format!("the entry of `{name:.200}` is too large; make the lock again"));
        }
        let alias =
            version.strip_prefix("npm:").and_then(|alias_target| alias_target.rsplit_once('@'));
        let (name, version) = alias.unwrap_or((name.as_str(), version.as_str()));
        let registry =
            if resolved.is_empty() { Some(String::new()) } else { registry_of(resolved, name) };
        let Some(registry) = registry.filter(|_| !version.contains(':')) else {
            let is_local = version.starts_with("file:") || resolved.starts_with("file:");
            return lock.warn_skipped(
                &format!("npm:{name:.200}"),
                if is_local { "a path" } else { "a URL" },
            );
        };
        let mut package = LockedPackage::new("npm", name, version, target_machines)?;
        let locked_hashes = integrity.split_whitespace().take(MAX_HASHES);
        let locked_hashes: Vec<_> =
            locked_hashes.map(|hash| integrity_to_hex(hash).unwrap_or_default()).collect();
        package.hashes = lock.supported_hashes(&package.name, &locked_hashes)?;
        // npm checks only the strongest algorithm.
        let max_hash_len = package.hashes.iter().map(String::len).max();
        package.hashes.retain(|hash| Some(hash.len()) == max_hash_len);
        package.indexes.push(registry);
        lock.add(package)
    }
}

/// Splits `text` into a package name and the rest, at the first of the `separators`. A leading `@scope/` is part of the name.
pub(super) fn split_name<'a>(text: &'a str, separators: &[char]) -> (&'a str, &'a str) {
    let scope_end = text.find('/').filter(|_| text.starts_with('@')).unwrap_or_default();
    let separator = text.match_indices(separators).find(|(offset, _)| *offset > scope_end);
    separator.map_or((text, ""), |(offset, separator)| {
        (&text[..offset], &text[offset + separator.len()..])
    })
}

/// Extracts the registry's base URL from the tarball URL `resolved`. Returns `None` if the URL has no known registry layout.
fn registry_of(resolved: &str, name: &str) -> Option<String> {
    let url =
        strip_url_secrets(resolved)?.replace("%2f", "/").replace("%2F", "/").replace("%40", "@");
    let markers =
        [format!("/{name}/-/"), format!("/download/{name}/"), format!("/{name}/download/")];
    markers.iter().find_map(|marker| Some(format!("{}/", url.split_once(marker)?.0)))
}

fn integrity_to_hex(integrity: &str) -> Option<String> {
    let (algorithm, digest) = integrity.split('?').next()?.split_once('-')?;
    Some(format!("{algorithm}:{}", HEXLOWER.encode(&BASE64.decode(digest.as_bytes()).ok()?)))
}
