//! Reads `pylock.toml` (PEP 751).
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use straightway_mirrors::{Place, named};

use super::machine::Machine;
use super::marker::machines_of;
use super::package::{Lock, LockedPackage, bare_url, file_name, from_toml};

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct PyLock {
    lock_version: String,
    #[serde(default)]
    packages: Vec<Package>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Package {
    name: String,
    version: Option<String>,
    marker: Option<String>,
    index: Option<String>,
    directory: Option<IgnoredAny>,
    sdist: Option<Archive>,
    wheels: Vec<Archive>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Archive {
    url: String,
    hashes: BTreeMap<String, String>,
}

pub(super) fn read(text: &str, machines: &[Machine]) -> Result<Lock, String> {
    let (PyLock { lock_version, packages }, mut lock) = (from_toml(text)?, Lock::default());
    if lock_version.split('.').next() != Some("1") {
        return Err(format!(
            "lock-version {lock_version:.20} is not read; give requirements with exact versions"
        ));
    }
    for own in packages {
        let users = machines_of(own.marker.as_deref(), machines)?;
        if users.is_empty() || own.directory.is_some() {
            continue;
        }
        let archives =
            || own.wheels.iter().chain(&own.sdist).filter(|own| bare_url(&own.url).is_some());
        let Some(first) = archives().next() else {
            lock.leave_out(&format!("pypi:{}", own.name), "a URL or a path");
            continue;
        };
        let place = Place { host: None, path: file_name(&first.url), query: None };
        let version = own.version.clone().or_else(|| named("pypi")?.subject(&place)?.version);
        let mut package =
            LockedPackage::new("pypi", &own.name, &version.unwrap_or_default(), users)?;
        package.indexes.push(own.index.as_deref().and_then(bare_url).unwrap_or_default());
        for Archive { url, hashes } in archives() {
            let stated: Vec<_> =
                hashes.iter().map(|(algorithm, hex)| format!("{algorithm}:{hex}")).collect();
            // The strongest algorithm is the last one by name.
            let strongest = lock.hashes(&package.name, &stated)?.pop();
            package.files.insert(file_name(url), Vec::from_iter(strongest));
        }
        lock.add_with_files(package);
    }
    Ok(lock)
}
