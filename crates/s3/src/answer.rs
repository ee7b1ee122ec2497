//! Builds the S3 responses for bucket lists, object lists and bucket settings.
use http::{HeaderValue, Response};
use percent_encoding::utf8_percent_encode;
use reqsign_core::time::Timestamp;

use crate::error::{ErrorCode, S3Error};
use crate::listing::{ListRequest, token_after};
use crate::pager::{ListEntry, Page};
use crate::query::PATH_ENCODE_SET;
use crate::xml::{NAMESPACE, XmlDocument};

/// The region reported for every bucket. Signatures for any region are accepted.
const REGION: HeaderValue = HeaderValue::from_static("us-east-1");
const EPOCH: &str = "1970-01-01T00:00:00.000Z";

/// An S3 request about a bucket's existence or settings, which clients send before reading. The response is the same for every bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketProbe {
    /// The S3 `HeadBucket` operation, which checks that the bucket exists.
    Exists,
    /// The S3 `GetBucketLocation` operation, which asks for the bucket's region.
    Location,
    /// The S3 `GetBucketVersioning` operation, which asks whether the bucket keeps old versions of objects.
    Versioning,
    /// The S3 `GetObjectLockConfiguration` operation, which asks for the bucket's retention rules.
    ObjectLock,
}

impl BucketProbe {
    /// The response for a bucket that exists.
    pub fn response(self) -> Response<String> {
        let mut response = match self {
            Self::Exists => Response::default(),
            // In S3, an empty `LocationConstraint` means the region us-east-1.
            Self::Location => XmlDocument::new("LocationConstraint", NAMESPACE).into_response(),
            Self::Versioning => {
                XmlDocument::new("VersioningConfiguration", NAMESPACE).into_response()
            }
            Self::ObjectLock => {
                let code = ErrorCode::ObjectLockConfigurationNotFoundError;
                S3Error::new(code, "the bucket is read-only and has no locks").into_response()
            }
        };
        response.headers_mut().insert("x-amz-bucket-region", REGION);
        response
    }
}

/// Formats `digest`, which may be quoted, as an S3 `ETag`: `abc` becomes `"abc-1"`. The suffix imitates a multipart upload. Without it,
/// clients such as s3cmd would treat the tag as an MD5 and verify the file against it.
pub fn object_etag(digest: &str) -> String {
    format!("\"{}-1\"", digest.trim_matches('"'))
}

/// The response to ListBuckets.
pub fn bucket_list<'a>(names: impl IntoIterator<Item = &'a str>) -> Response<String> {
    let mut xml = XmlDocument::new("ListAllMyBucketsResult", NAMESPACE);
    xml.group("Owner", |xml| {
        xml.field("ID", "straightway");
        xml.field("DisplayName", "straightway");
    });
    xml.group("Buckets", |xml| {
        for name in names {
            xml.group("Bucket", |xml| {
                xml.field("Name", name);
                xml.field("CreationDate", EPOCH);
            });
        }
    });
    xml.into_response()
}

/// Builds the ListObjects or ListObjectsV2 response, whichever `request` asked for.
pub fn object_list(bucket: &str, request: &ListRequest, page: &Page) -> Response<String> {
    let mut xml = XmlDocument::new("ListBucketResult", NAMESPACE);
    xml.field("Name", bucket);
    xml.field("Prefix", &encode_key(request, &request.prefix));
    write_pagination(&mut xml, request, page);
    xml.field("MaxKeys", &request.max_keys.to_string());
    if let Some(delimiter) = &request.delimiter {
        xml.field("Delimiter", &encode_key(request, delimiter));
    }
    if request.encodes_keys {
        xml.field("EncodingType", "url");
    }
    xml.field("IsTruncated", &page.is_truncated.to_string());
    // Write all files first and then all common prefixes, because some XML parsers require elements with the same name to be adjacent.
    for (key, entry) in &page.entries {
        let ListEntry::File(info) = entry else { continue };
        xml.group("Contents", |xml| {
            xml.field("Key", &encode_key(request, key));
            xml.field("LastModified", &format_date(info.modified_seconds));
            xml.field("ETag", &info.etag);
            xml.field("Size", &info.size_bytes.to_string());
            xml.field("StorageClass", "STANDARD");
        });
    }
    for (prefix, entry) in &page.entries {
        if *entry == ListEntry::CommonPrefix {
            xml.group("CommonPrefixes", |xml| xml.field("Prefix", &encode_key(request, prefix)));
        }
    }
    xml.into_response()
}

/// Writes the pagination elements (markers or continuation tokens) for this page and the next.
fn write_pagination(xml: &mut XmlDocument, request: &ListRequest, page: &Page) {
    let last_key = page.entries.keys().next_back().filter(|_| page.is_truncated);
    if !request.is_v2 {
        xml.field("Marker", &encode_key(request, &request.start_after));
        if let Some(last_key) = last_key {
            xml.field("NextMarker", &encode_key(request, last_key));
        }
        return;
    }
    if !request.start_after.is_empty() {
        xml.field("StartAfter", &encode_key(request, &request.start_after));
    }
    if let Some(entry) = &request.continued_after {
        xml.field("ContinuationToken", &token_after(entry));
    }
    if let Some(last_key) = last_key {
        xml.field("NextContinuationToken", &token_after(last_key));
    }
    xml.field("KeyCount", &page.entries.len().to_string());
}

fn encode_key(request: &ListRequest, key: &str) -> String {
    if request.encodes_keys {
        utf8_percent_encode(key, PATH_ENCODE_SET).collect()
    } else {
        key.to_owned()
    }
}

fn format_date(seconds: i64) -> String {
    let Ok(time) = Timestamp::from_second(seconds) else { return EPOCH.to_owned() };
    time.format_rfc3339_zulu().replace('Z', ".000Z")
}
