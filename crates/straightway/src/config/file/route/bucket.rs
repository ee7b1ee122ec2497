//! Reads the keys of a route whose origins are buckets.
use http::header::AUTHORIZATION;
use straightway_proxy::Route;
use straightway_proxy::route::{BucketKey, BucketSettings};
use toml::de::DeTable;

use super::transport::read;
use crate::config::file::findings::Findings;
use crate::config::secret_text::Credentials;
use crate::config::settings::{HostHeader, OriginAddress, RouteSettings};
use crate::config::values::{path, token};

const MAX_REGION_BYTES: usize = 64;

/// Reads `s3_region`, `s3_addressing` and the key in `credentials_file`, notes the keys that do not fit them, and completes the path.
pub(super) fn check(route: &mut RouteSettings, table: &DeTable<'_>, found: &mut Findings<'_>) {
    let Some(at) = table.get("s3_region").map(toml::Spanned::span) else {
        if let Some(value) = table.get("s3_addressing") {
            found.wrong(&value.span(), "s3_addressing needs s3_region; add that, or leave it out");
        }
        return;
    };
    let faults = found.errors();
    let mut bucket =
        BucketSettings::new(read(table, "s3_region", found, region).unwrap_or_default());
    bucket.is_virtual_host = read(table, "s3_addressing", found, is_virtual_host);
    bucket.key = read(table, "credentials_file", found, key);
    route.bucket = Some(bucket);
    // `/models` would also take `/models-old`, which may be another bucket.
    if !route.path.is_empty() && !route.path.ends_with('/') {
        route.path.push('/');
    }
    let has_folder = route.origins.iter().any(|one| matches!(one, OriginAddress::Folder(_)));
    let logs_in = route.request_headers.set.iter().any(|(name, _)| name == AUTHORIZATION);
    for (key, is_wrong, why) in [
        ("mirror", true, "a mirror cannot sign its requests; leave mirror or s3_region out"),
        ("origin", has_folder, "a directory is no bucket; give it a route without s3_region"),
        ("unkeyed_query", true, "the node signs the requests to a bucket; write ignore_query"),
        (
            "host_header",
            route.host_header == HostHeader::Client,
            "a client could choose another bucket by its host; write a name, or leave it out",
        ),
        ("request_headers", logs_in, "the signature is the authorization; leave that header out"),
    ] {
        if let Some(value) = table.get(key).filter(|_| is_wrong) {
            found.wrong(&value.span(), why);
        }
    }
    if found.errors() == faults && !Route::new(route.clone()).names_buckets() {
        found.wrong(
            &at,
            "the origin names no bucket; write it as \"https://HOST/BUCKET/\", or add s3_addressing = \"virtual\" if its host names one",
        );
    }
}

fn region(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=MAX_REGION_BYTES).contains(&text.len()) && text.bytes().all(is_plain) {
        Ok(text.to_owned())
    } else {
        Err("write the region of the bucket, such as \"us-east-1\"".into())
    }
}

fn is_virtual_host(text: &str) -> Result<bool, String> {
    match &*text.to_ascii_lowercase() {
        "virtual" => Ok(true),
        "path" => Ok(false),
        _ => Err("write \"virtual\" if the host names the bucket, or \"path\"".into()),
    }
}

fn key(file: &str) -> Result<BucketKey, String> {
    let text = token(&path(file))?;
    let login = match Credentials::read(text.expose()) {
        Ok(Credentials::Login(login)) => login.split_once(':'),
        _ => None,
    };
    let is_id = |id: &str| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_graphic());
    let login = login.filter(|(id, secret)| is_id(id) && !secret.is_empty());
    let (id, secret) = login.ok_or_else(|| {
        format!("{file} holds no key of a bucket; write only KEY_ID:SECRET in it")
    })?;
    Ok(BucketKey::new(id, secret))
}
