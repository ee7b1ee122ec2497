//! Reads the [`Description`] of an image or a Helm chart from its blobs.
use std::io::Cursor;

use serde_json::Value;

use crate::description::{Description, Readme, field, list, strings_in};
use crate::document::parse_bounded;
use crate::preset::uploads::archive::extract_tar;

/// Reads one of the [describing blobs](crate::ImageManifest::describing_blobs) of a manifest.
pub fn read_image_description(_digest: &str, blob: &[u8]) -> Option<Description> {
    if blob.starts_with(b"\x1f\x8b") {
        let files = extract_tar(&mut Cursor::new(blob), &mut |path| Ok(Readme::is_at(path)));
        return Some(Description { readme: Readme::among(&files.ok()?), ..Description::default() });
    }
    // The configuration of a chart is its `Chart.yaml` as JSON.
    let config: Value = parse_bounded(blob).ok()?;
    let label = config["config"]["Labels"]["org.opencontainers.image.description"].as_str();
    let charts = config["dependencies"].as_array().into_iter().flatten();
    let dependencies = charts.filter_map(|chart| {
        Some(format!("{} {}", chart["name"].as_str()?, chart["version"].as_str().unwrap_or("")))
    });
    Some(Description {
        summary: config["description"].as_str().or(label).and_then(field),
        keywords: strings_in(&config["keywords"]),
        dependencies: list(dependencies),
        readme: None,
    })
}
