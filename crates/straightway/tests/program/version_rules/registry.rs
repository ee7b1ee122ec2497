//! A service of npm and Python whose releases have dates. As at the public ones, only one form of a page has them, and both share an `ETag`.
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::origins::{Asked, Origin, Reply};

pub(crate) const SHORT: &str = "application/vnd.npm.install-v1+json";
pub(crate) const JSON: &str = "application/vnd.pypi.simple.v1+json";
pub(crate) const DAY: i64 = 86_400;

#[derive(Clone, Hash)]
pub(crate) struct Release {
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) time: Option<String>,
    /// An optional dependency with the same version.
    pub(crate) binary: Option<&'static str>,
}

pub(crate) struct Registry {
    pub(crate) origin: Origin,
    /// The last one of a name is its `latest`.
    pub(crate) releases: Arc<Mutex<Vec<Release>>>,
}

impl Registry {
    /// Has `demo` in 1.0.0 of last month and 1.1.0 of today.
    pub(crate) fn start() -> Self {
        let releases = Arc::<Mutex<Vec<Release>>>::default();
        let listed = releases.clone();
        let origin = Origin::answering(move |asked| answer(asked, &listed.lock()));
        let registry = Self { origin, releases };
        registry.publish("demo", "1.0.0", Some(30 * DAY));
        registry.publish("demo", "1.1.0", Some(0));
        registry
    }

    pub(crate) fn publish(&self, name: &str, version: &str, age_s: Option<i64>) {
        let time = |age_s| Timestamp::from_second(Timestamp::now().as_second() - age_s).unwrap();
        self.releases.lock().push(Release {
            name: name.to_owned(),
            version: version.to_owned(),
            time: age_s.map(|age_s| time(age_s).to_string()),
            binary: None,
        });
    }

    pub(crate) fn routes(&self, rules: &str) -> String {
        let url = self.origin.url();
        let route = |kind, path| {
            format!("[[route]]\nmirror = '{kind}'\norigin = '{url}{path}'\n{rules}\n# more rules\n")
        };
        route("npm", "/registry/") + &route("pypi", "/simple/")
    }
}

pub(crate) fn tarball(name: &str, version: &str) -> String {
    format!("/{name}/-/{name}-{version}.tgz")
}

pub(crate) fn wheel(name: &str, version: &str) -> String {
    format!("/packages/{name}-{version}-py3-none-any.whl")
}

fn answer(asked: &Asked, all: &[Release]) -> Reply {
    let path = asked.target.split('?').next().unwrap();
    let path = path.strip_prefix("/registry").unwrap_or(path);
    let is_file = |it: &Release| {
        [tarball, wheel].iter().any(|file| path.starts_with(&file(&it.name, &it.version)))
    };
    if all.iter().any(is_file) {
        return Reply::ok("archive");
    }
    let rest = path.strip_prefix("/simple").unwrap_or(path).trim_matches('/');
    let (name, wanted) = rest.split_once('/').unwrap_or((rest, ""));
    let releases: Vec<_> = all.iter().filter(|release| release.name == name).collect();
    let Some(latest) = releases.last() else { return Reply::status(404) };
    let accept = asked.field("accept").unwrap_or_default();
    let manifest = |it: &Release| {
        let link = format!(
            "http://{}/registry{}",
            asked.field("host").unwrap(),
            tarball(name, &it.version)
        );
        let optional: Value = it.binary.iter().map(|binary| (*binary, &*it.version)).collect();
        json!({ "name": name, "version": it.version, "dist": { "tarball": link }, "optionalDependencies": optional })
    };
    let (content_type, body) = if !wanted.is_empty() {
        let wanted = if wanted == "latest" { &latest.version } else { wanted };
        let Some(release) = releases.iter().find(|it| it.version == wanted) else {
            return Reply::status(404);
        };
        ("application/json", manifest(release).to_string())
    } else if !path.starts_with("/simple/") {
        let versions: Value = releases.iter().map(|it| (&it.version, manifest(it))).collect();
        let mut page = json!({ "name": name, "dist-tags": { "latest": latest.version }, "versions": versions });
        if accept.contains(SHORT) {
            page["modified"] = json!(releases.iter().map(|it| &it.time).max());
            (SHORT, page.to_string())
        } else {
            page["time"] = releases.iter().map(|it| (&it.version, json!(it.time))).collect();
            ("application/json", page.to_string())
        }
    } else if accept.contains(JSON) {
        let file = |it: &&Release| json!({ "url": wheel(name, &it.version), "hashes": {}, "upload-time": it.time });
        let files: Value = releases.iter().map(file).collect();
        (
            JSON,
            json!({ "meta": { "api-version": "1.1" }, "name": name, "files": files }).to_string(),
        )
    } else {
        let links = releases
            .iter()
            .map(|it| ["<a href=\"", &wheel(name, &it.version), "\">a</a>"].concat());
        ("text/html", links.collect())
    };
    let mut hasher = DefaultHasher::new();
    releases.hash(&mut hasher);
    let etag = format!("\"{}\"", hasher.finish());
    let is_current = asked.field("if-none-match") == Some(&etag);
    let reply = if is_current { Reply::status(304) } else { Reply::ok(body) };
    reply
        .with(format!("content-type: {content_type}"))
        .with(format!("etag: {etag}"))
        .with("cache-control: max-age=300")
}
