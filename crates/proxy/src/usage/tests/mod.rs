//! Tables of stored keys, and the rows that they give.
use super::*;
use crate::route::{HostHeader, RouteSettings, Routes};

const VARIANT: &str = "#0123456789abcdef-0123456789abcdef0123456789abcdef";
const SLICE: &str = "#0123456789abcdef.1f";

fn route(path: &str, origin: &str) -> RouteSettings {
    RouteSettings { path: path.into(), ..RouteSettings::new(vec![origin.parse().expect("good")]) }
}

/// The survey of objects that take ten bytes each.
fn survey(routes: &Routes, typed: &str, keys: &[&str]) -> CacheUsage {
    let mut counting = UsageCounter::new(routes, typed, "node");
    let ranges = counting.prefixes_to_scan();
    for key in keys.iter().filter(|key| ranges.iter().any(|range| key.starts_with(range))) {
        counting.add(key, 10, &[]);
    }
    counting.finish()
}

/// Each row as its route or kind, its path or prefix, bytes and objects.
fn rows(routes: &Routes, typed: &str, keys: &[&str]) -> Vec<String> {
    let usage = UsageReport::of(&[survey(routes, typed, keys)], 100);
    let shown = |UsageRow { label, amount }| {
        let route = label.route.unwrap_or_else(|| format!("{:?}", label.kind));
        format!(
            "{route} {} {} {}",
            label.path.unwrap_or(label.prefix),
            amount.bytes,
            amount.objects
        )
    };
    usage.rows.into_iter().map(shown).collect()
}

#[test]
fn keys_count_for_their_route_and_next_segment() {
    let routes = Routes::new(vec![
        route("/d/", "http://o/base/"),
        route("/f/", "/srv/files"),
        RouteSettings { host_header: HostHeader::Client, ..route("/app/", "http://app") },
        RouteSettings { host: "h.example".parse().ok(), ..route("", "http://h") },
        route("", "http://o"),
    ]);
    let variant = format!("http://o/base/x/1{VARIANT}");
    let slice = format!("http://o/base/x/2{SLICE}");
    let keys = [
        "file:///srv/files/g",
        "http://app@site/app/i",
        "http://h/j/k",
        "http://o/a?token=secret/1",
        "http://o/base/x/1",
        &variant,
        "http://o/base/x/2",
        &slice,
        "http://o:81/former/l",
        "own/m?n#o",
    ];
    let all = [
        "/d/ /d/x/ 40 2",
        "/f/ /f/g 10 1",
        "/app/ http://site/app/i 10 1",
        "h.example/ http://h.example/j/ 10 1",
        "/ /a 10 1",
        "Unrouted http://o:81/ 10 1",
        "Own own/ 10 1",
    ];
    assert_eq!(rows(&routes, "", &keys), all);
    for typed in ["/d/x/", "d/x/", "http://node/d/x/", "http://o/base/x/"] {
        assert_eq!(rows(&routes, typed, &keys), ["/d/ /d/x/1 20 1", "/d/ /d/x/2 20 1"], "{typed}");
    }
    assert_eq!(rows(&routes, "/own/", &keys), ["Own own/m?n#o 10 1"]);
    assert_eq!(rows(&routes, "http://o:81/", &keys), ["Unrouted http://o:81/former/ 10 1"]);
    assert_eq!(rows(&routes, "/a?t", &keys), ["/ /a?t 10 1"]);
    assert!(rows(&routes, "/ä", &keys).is_empty());
}

#[test]
fn a_mirror_has_its_blobs_and_its_files_from_other_servers() {
    let preset = straightway_mirrors::find_preset("docker");
    let origins = vec!["https://registry".parse().expect("good")];
    let mut mirror = RouteSettings::for_mirror(preset.expect("a preset"), origins).expect("good");
    mirror.allow_hosts = vec!["other.example".parse().expect("good")];
    let routes = Routes::new(vec![mirror]);
    let blob = format!("https://other.example/v2/#sha256:{}", "ab".repeat(32));
    let slice = format!("{blob}{SLICE}");
    let keys = [
        &*blob,
        &slice,
        "https://other.example/v2/org/app/manifests/1#name-0123",
        "https://registry/v2/org/base/tags/list",
    ];
    let image = "docker /v2/other.example/org/app/ 10 1";
    let digests = &blob[..blob.len() - 64];
    let all = [&*format!("docker {digests} 20 1"), image, "docker /v2/org/base/ 10 1"];
    for typed in ["", "/", "/v2", "/v2/"] {
        assert_eq!(rows(&routes, typed, &keys), all, "{typed}");
    }
    assert_eq!(rows(&routes, "/v2/other.example/org/", &keys), [image]);
}

#[test]
fn the_largest_of_many_rows_are_kept_and_the_sums_stay() {
    let routes = Routes::default();
    let mut counting = UsageCounter::new(&routes, "", "");
    let count = 12_000;
    let long = "x".repeat(2000);
    for number in 0..count {
        counting.add(&format!("{number}{long}"), if number % 5000 == 7 { 1000 } else { 1 }, &[]);
    }
    let mut survey = counting.finish();
    survey.retain_largest(5);
    assert_eq!(survey.rows.len(), 5);
    let usage = UsageReport::of(&[survey], 4);
    let sizes: Vec<_> = usage.rows.iter().map(|row| row.amount.bytes).collect();
    assert_eq!(sizes, [1000, 1000, 1000, 1]);
    assert_eq!(usage.total, UsageAmount { bytes: count + 3 * 999, objects: count });
    assert_eq!(usage.rest, Some(UsageAmount { bytes: count - 4, objects: count - 4 }));
    assert_eq!(usage.routes[0].amount, usage.total);
}

#[test]
fn a_blob_counts_once_for_the_first_name_on_any_member() {
    let label =
        |prefix: &str, kind| UsageLabel { prefix: prefix.into(), route: None, kind, path: None };
    let mut with_blobs = CacheUsage {
        labels: vec![label("unused", UsageKind::Route), label("#", UsageKind::Digests)],
        blobs: vec![
            (3, 1, 1, Some(1)),
            (1, 100, 1, Some(1)),
            (2, 10, 1, Some(1)),
            (4, 50, 1, None),
        ],
        ..CacheUsage::default()
    };
    with_blobs.retain_largest(3);
    let with_names = CacheUsage {
        labels: vec![label("b/", UsageKind::Route), label("a/", UsageKind::Route)],
        names: vec![(1, 100, 0), (1, 100, 1), (9, 5, 0)],
        ..CacheUsage::default()
    };
    let usage = UsageReport::of(&[with_blobs, with_names], 10);
    let rows: Vec<_> =
        usage.rows.iter().map(|row| (&*row.label.prefix, row.amount.bytes)).collect();
    assert_eq!(rows, [("a/", 100), ("#", 11)]);
}
