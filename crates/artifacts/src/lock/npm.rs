//! Reads `package-lock.json`. Version 1 has a tree of `dependencies`, version 3 a table of `packages`, and version 2 both.
use std::collections::BTreeMap;

use data_encoding::{BASE64, HEXLOWER};
use serde::Deserialize;
use serde_json::Value;

use super::machine::Machine;
use super::package::{Lock, LockedPackage, bare_url};

#[derive(Deserialize)]
struct NpmLock {
    #[serde(rename = "lockfileVersion")]
    version: Option<u64>,
    packages: Option<BTreeMap<String, Value>>,
    #[serde(default)]
    dependencies: Value,
}

pub(super) fn read(text: &str, machines: &[Machine]) -> Result<Lock, String> {
    let advice = "make a lock with `npm install --package-lock-only`";
    let file: NpmLock = serde_json::from_str(text).map_err(|error| format!("{error}; {advice}"))?;
    if !matches!(file.version, Some(1..=3)) {
        return Err(format!("it has no lockfileVersion from 1 to 3; {advice}"));
    }
    let mut lock = Lock::default();
    for (folder, entry) in file.packages.iter().flatten() {
        // The other folders are those of the project and its workspaces.
        if let Some((_, name)) = format!("/{folder}").rsplit_once("/node_modules/") {
            add(&mut lock, entry["name"].as_str().unwrap_or(name), entry, machines)?;
        }
    }
    let mut trees = Vec::from_iter(file.packages.is_none().then_some(&file.dependencies));
    while let Some(tree) = trees.pop() {
        for (name, entry) in tree.as_object().into_iter().flatten() {
            add(&mut lock, name, entry, machines)?;
            trees.push(&entry["dependencies"]);
        }
    }
    Ok(lock)
}

fn add(lock: &mut Lock, name: &str, entry: &Value, machines: &[Machine]) -> Result<(), String> {
    let [version, resolved, integrity] =
        ["version", "resolved", "integrity"].map(|key| entry[key].as_str().unwrap_or_default());
    let is = |key: &str| entry[key] == true;
    // The project's own bundled dependencies have this mark too, but are downloaded.
    let is_in_parent =
        (is("inBundle") || is("bundled")) && resolved.is_empty() && integrity.is_empty();
    // npm leaves an entry without a version for an optional package that it could not get.
    let is_stub = is("optional") && version.is_empty();
    let [os, cpu, libc] = ["os", "cpu", "libc"].map(|key| words(&entry[key]));
    let users: Vec<_> =
        machines.iter().filter(|own| own.runs_npm(&os, &cpu, &libc)).cloned().collect();
    if is("link") || is("extraneous") || is_in_parent || is_stub || users.is_empty() {
        return Ok(());
    }
    let alias = version.strip_prefix("npm:").and_then(|own| own.rsplit_once('@'));
    let (name, version) = alias.unwrap_or((name, version));
    let registry =
        if resolved.is_empty() { Some(String::new()) } else { registry_of(resolved, name) };
    let Some(registry) = registry.filter(|_| !version.contains(':')) else {
        let is_local = version.starts_with("file:") || resolved.starts_with("file:");
        lock.leave_out(&format!("npm:{name}"), if is_local { "a path" } else { "a URL" });
        return Ok(());
    };
    let mut package = LockedPackage::new("npm", name, version, users)?;
    let stated: Vec<_> =
        integrity.split_whitespace().map(|own| as_hex(own).unwrap_or_default()).collect();
    package.hashes = lock.hashes(&package.name, &stated)?;
    // npm checks only the strongest algorithm.
    let longest = package.hashes.iter().map(String::len).max();
    package.hashes.retain(|hash| Some(hash.len()) == longest);
    package.indexes.push(registry);
    lock.packages.push(package);
    Ok(())
}

/// The URL of the registry that a tarball lies in. `None`: no registry names its tarballs like this.
fn registry_of(resolved: &str, name: &str) -> Option<String> {
    let url = bare_url(resolved)?.replace("%2f", "/").replace("%2F", "/").replace("%40", "@");
    let marks = [format!("/{name}/-/"), format!("/download/{name}/"), format!("/{name}/download/")];
    marks.iter().find_map(|mark| Some(format!("{}/", url.split_once(mark)?.0)))
}

fn as_hex(integrity: &str) -> Option<String> {
    let (algorithm, digest) = integrity.split('?').next()?.split_once('-')?;
    Some(format!("{algorithm}:{}", HEXLOWER.encode(&BASE64.decode(digest.as_bytes()).ok()?)))
}

/// A list of strings, or one alone.
fn words(value: &Value) -> Vec<String> {
    let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    all.iter().filter_map(Value::as_str).map(Into::into).collect()
}
