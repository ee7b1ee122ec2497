//! Parses the settings of a route whose origins are S3 buckets.
use http::header::AUTHORIZATION;
use straightway_proxy::Route;
use straightway_proxy::route::BucketSettings;
use toml::de::DeTable;

use super::transport::read;
use crate::config::bucket_key;
use crate::config::file::findings::ConfigFindings;
use crate::config::settings::{HostHeader, OriginAddress, RouteSettings};
use crate::config::values::{parse_path, read_text};

const MAX_REGION_BYTES: usize = 64;

/// Parses a route's S3 settings: `s3_region`, `s3_addressing` and the access key in `credentials_file`. Reports settings that conflict with
/// them, and normalizes the route's path.
pub(super) fn check(
    route: &mut RouteSettings,
    table: &DeTable<'_>,
    findings: &mut ConfigFindings<'_>,
) {
    let Some(span) = table.get("s3_region").map(toml::Spanned::span) else {
        if let Some(value) = table.get("s3_addressing") {
            findings.add_error(
                &value.span(),
                "s3_addressing needs s3_region; add that, or leave it out",
            );
        }
        return;
    };
    let errors_before = findings.error_count();
    let mut bucket =
        BucketSettings::new(read(table, "s3_region", findings, parse_region).unwrap_or_default());
    bucket.is_virtual_host = read(table, "s3_addressing", findings, parse_is_virtual_host);
    let sends_token =
        route.request_headers.set.iter().any(|(name, _)| name == "x-amz-security-token");
    bucket.key = read(table, "credentials_file", findings, |file: &str| {
        bucket_key::read(&read_text(&parse_path(file))?, sends_token)
            .map_err(|message| format!("{file} {message}"))
    });
    route.bucket = Some(bucket);
    // End the prefix with a slash. Otherwise `/models` would also match `/models-old`, which may be another bucket.
    if !route.path.is_empty() && !route.path.ends_with('/') {
        route.path.push('/');
    }
    let has_folder = route.origins.iter().any(|origin| matches!(origin, OriginAddress::Folder(_)));
    let sets_authorization =
        route.request_headers.set.iter().any(|(name, _)| name == AUTHORIZATION);
    for (key, is_conflict, message) in [
        ("mirror", true, "a mirror cannot sign its requests; leave mirror or s3_region out"),
        ("origin", has_folder, "a directory is no bucket; give it a route without s3_region"),
        ("unkeyed_query", true, "the node signs the requests to a bucket; write ignore_query"),
        (
            "host_header",
            route.host_header == HostHeader::Client,
            "a client could choose another bucket by its host; write a name, or leave it out",
        ),
        (
            "request_headers",
            sets_authorization,
            "the signature is the authorization; leave that header out",
        ),
    ] {
        if let Some(value) = table.get(key).filter(|_| is_conflict) {
            findings.add_error(&value.span(), message);
        }
    }
    if findings.error_count() == errors_before && !Route::new(route.clone()).has_fixed_buckets() {
        findings.add_error(
            &span,
            "the origin names no bucket; write it as \"https://HOST/BUCKET/\", or add s3_addressing = \"virtual\" if its host names one",
        );
    }
}

fn parse_region(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=MAX_REGION_BYTES).contains(&text.len()) && text.bytes().all(is_plain) {
        Ok(text.to_owned())
    } else {
        Err("write the region of the bucket, such as \"us-east-1\"".into())
    }
}

fn parse_is_virtual_host(text: &str) -> Result<bool, String> {
    match &*text.to_ascii_lowercase() {
        "virtual" => Ok(true),
        "path" => Ok(false),
        _ => Err("write \"virtual\" if the host names the bucket, or \"path\"".into()),
    }
}
