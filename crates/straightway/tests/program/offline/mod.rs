//! A node without its services: in an outage, with `--offline`, and at a second site after an import.
mod answers;
mod exports;
mod hidden;
mod history;
mod import_plans;
mod keeping_again;
mod ledger;
mod ledger_damage;
mod losses;
mod made_pages;
mod months;
mod records;
mod refused_packages;
mod registries;
mod removals;
mod republished;
mod route_edits;
mod tags;
mod version_documents;

use crate::origins::releases::{Release, Services, Source};
use crate::origins::site::Site;

const KEEP: &[&str] = &["--keep", "forever"];

fn start() -> (Services, Site) {
    let services = Services::start();
    let site = Site::connected(&services.routes());
    (services, site)
}

/// The next release of a model, an image, an npm package and a Python package.
fn publish_each(services: &Services) -> [Release; 4] {
    Source::KINDS.map(|source| services.publish(source, "demo"))
}

/// Publishes a release of each kind, and warms it by its branch or tag.
fn warm_each(services: &Services, site: &Site, flags: &[&str]) -> [Release; 4] {
    let releases = publish_each(services);
    for release in &releases {
        site.warm(&release.artifact(), flags);
    }
    releases
}

fn export_each(site: &Site) -> String {
    site.export(&Source::KINDS.map(Source::prefix))
}

/// An offline node that has imported a bundle with these flags.
fn second_site(services: &Services, bundle: &str, flags: &[&str]) -> Site {
    let site = Site::offline(&services.routes());
    site.run(&[&["import", bundle], flags].concat());
    site
}

/// The rows of `ls`.
fn rows(site: &Site, name: &str) -> Vec<serde_json::Value> {
    serde_json::from_str(&site.run(&["ls", "--json", name])).unwrap()
}

#[track_caller]
fn assert_all_served(site: &Site, releases: &[Release]) {
    for release in releases {
        site.serves_as_newest(release);
    }
}
