//! Git LFS for the Hugging Face mirror. Batch responses point clients to the node, which requests the real download URLs from the hub.
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::paths::is_repository;
use crate::digest::is_hex;
use crate::lfs::{LfsBatch, LfsObject};

const OBJECTS_PATH: &str = "/info/lfs/objects/";

/// The upstream response to a Git LFS batch request, with a download URL or an error for each object.
#[derive(Debug, Deserialize)]
pub struct LfsBatchResponse {
    objects: Vec<LfsObjectResponse>,
}

#[derive(Debug, Deserialize)]
struct LfsObjectResponse {
    oid: String,
    actions: Option<Actions>,
    error: Option<ObjectError>,
}

#[derive(Debug, Deserialize)]
struct Actions {
    download: Option<Action>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Action {
    href: String,
    #[serde(default)]
    header: Option<std::collections::BTreeMap<String, String>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ObjectError {
    code: u16,
    #[serde(default)]
    message: String,
}

impl LfsObject {
    /// Parses the node's LFS download path, `REPOSITORY/info/lfs/objects/OID/SIZE`, into the repository and the object.
    pub fn of(path: &str) -> Option<(&str, Self)> {
        let (repository, rest) = path.split_once(OBJECTS_PATH)?;
        let (oid, size) = rest.split_once('/')?;
        let object = Self { oid: oid.to_owned(), size: size.parse().ok()? };
        // Accept only the canonical spelling, with no `.git` suffix and no leading zeros in the size. The path then starts with
        // `REPOSITORY/`, so the repository's access rules and purges apply to it.
        let is_canonical =
            repository.strip_suffix(".git").is_none() && object.size.to_string() == size;
        (is_canonical && is_repository(repository) && is_hex(oid, 64))
            .then_some((repository, object))
    }
}

impl LfsBatch {
    /// Creates a batch request that downloads one object.
    pub fn for_object(object: LfsObject) -> Self {
        Self { operation: "download".to_owned(), objects: vec![object] }
    }

    /// The path of the repository's LFS batch endpoint, relative to the mirror.
    pub fn path(repository: &str) -> String {
        format!("{repository}.git{OBJECTS_PATH}batch")
    }

    /// Builds the batch response for the client. `links` is the upstream response, or `None` during an outage. `url` is the repository's
    /// URL on this node. Each object gets a download link under `url`, unless upstream has rejected the object. The response tells the
    /// client to send `authorization` with those downloads.
    ///
    /// Some upstream links need extra headers, which the node cannot send. If `may_see_links` is true, the client gets such an upstream
    /// link unchanged, instead of a link to the node.
    pub fn build_response(
        &self,
        links: Option<&LfsBatchResponse>,
        may_see_links: bool,
        (url, authorization): (&str, Option<&str>),
    ) -> String {
        let mut upstream: std::collections::HashMap<_, _> = links
            .iter()
            .flat_map(|links| &links.objects)
            .map(|object| (&object.oid, object))
            .collect();
        let header = authorization.map_or(json!({}), |value| json!({ "Authorization": value }));
        let objects = self.objects.iter().map(|LfsObject { oid, size }| {
            // Remove each upstream result as it is used. A batch that repeats an object could otherwise inflate the response with many
            // copies of the same upstream text.
            let upstream = upstream.remove(oid);
            if let Some(error) = upstream.and_then(|object| object.error.as_ref()) {
                return json!({ "oid": oid, "size": size, "error": error }).to_string();
            }
            let path = format!("{OBJECTS_PATH}{oid}/{size}");
            // A link that ends in `path` comes from another Straightway node, and is never passed to the client. It needs only the
            // `Authorization` header, which this node sends when it follows the link.
            let is_upstream_link = |action: &&Action| !action.href.ends_with(&path);
            let download =
                match upstream.and_then(|object| object.download()).filter(is_upstream_link) {
                    Some(action) if may_see_links && action.needs_headers() => json!(action),
                    _ => json!({ "href": format!("{url}{path}"), "header": header }),
                };
            let actions: Value = json!({ "download": download });
            json!({ "oid": oid, "size": size, "actions": actions }).to_string()
        });
        format!(r#"{{"transfer":"basic","objects":[{}]}}"#, objects.collect::<Vec<_>>().join(","))
    }

    /// Pairs each object in the batch with its download URL from the upstream response `links`, if there is one.
    pub fn with_links<'a>(
        &'a self,
        links: Option<&'a LfsBatchResponse>,
    ) -> impl Iterator<Item = (&'a LfsObject, Option<&'a str>)> {
        let available_objects = links
            .into_iter()
            .flat_map(|links| &links.objects)
            .filter(|object| object.error.is_none());
        let url_by_oid: std::collections::HashMap<_, _> = available_objects
            .filter_map(|object| Some((&object.oid, &*object.download()?.href)))
            .collect();
        self.objects.iter().map(move |object| (object, url_by_oid.get(&object.oid).copied()))
    }

    /// The number of the batch's objects.
    pub fn count(&self) -> usize {
        self.objects.len()
    }
}

impl LfsBatchResponse {
    /// Parses a Git LFS batch response. Returns `None` if `body` is malformed.
    pub fn of(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }

    /// Returns the download URL of the object `oid`.
    ///
    /// # Errors
    /// If upstream provided no link, returns the HTTP status that corresponds to its reason.
    pub fn link(&self, oid: &str) -> Result<&str, StatusCode> {
        let upstream_object = self.objects.iter().find(|object| object.oid == oid);
        let upstream_object = upstream_object.ok_or(StatusCode::NOT_FOUND)?;
        match (&upstream_object.error, upstream_object.download()) {
            (Some(error), _) => Err(StatusCode::from_u16(error.code)
                .ok()
                .filter(StatusCode::is_client_error)
                .unwrap_or(StatusCode::BAD_GATEWAY)),
            (None, Some(action)) => Ok(&action.href),
            (None, None) => Err(StatusCode::NOT_FOUND),
        }
    }
}

impl LfsObjectResponse {
    fn download(&self) -> Option<&Action> {
        self.actions.as_ref()?.download.as_ref()
    }
}

impl Action {
    fn needs_headers(&self) -> bool {
        self.header.as_ref().is_some_and(|headers| !headers.is_empty())
    }
}
