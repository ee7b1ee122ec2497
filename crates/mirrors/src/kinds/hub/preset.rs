//! The Hugging Face hub: models, datasets, spaces and kernels.
use http::header::LOCATION;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use serde_json::json;

use super::api::{raw_to_resolve_path, stated_digest};
use super::paths::{
    COMMIT_HEADER, COMMIT_QUERY, is_commit, is_repository, parse_api_path, pin_to_commit,
    revision_of_file, split_kind,
};
use super::xet::{HIDE_XET, XET_FOLDER};
use crate::client_setup::{ClientSetting, ClientSetup, ClientToken};
use crate::digest::{Algorithm, Digest};
use crate::lfs::LfsObject;
use crate::path::{below_folders, is_valid_name, percent_decode};
use crate::preset::{
    Client, Family, Origin, Preset, PresetInfo, UpstreamLocation, UpstreamService, header,
    no_store_response,
};
use crate::read_only::ReadOnlyPost;
use crate::resource::{FreshnessClass, Resource, StorageForm};
use crate::subject::RequestedArtifact;

/// Repository API endpoints that must not be cached as repository metadata. Old repositories have no owner, so without this list
/// `NAME/settings` would be mistaken for `OWNER/NAME`.
const UNCACHEABLE_ENDPOINTS: [&str; 9] = [
    "auth-check",
    "discussions",
    "jwt",
    "lfs-files",
    "likers",
    "resource-group",
    "scan",
    "settings",
    "user-access-request",
];

/// The fallback `x-error-message` for a hub error that has no message.
const HUB_ERROR_MESSAGE: HeaderValue = HeaderValue::from_static(
    "the hub failed to answer, and the mirror has nothing stored for this request; try again later",
);

#[derive(Debug)]
pub(crate) struct HuggingFace;

impl Preset for HuggingFace {
    fn about(&self) -> &'static PresetInfo {
        &PresetInfo {
            name: "huggingface",
            path: "/huggingface/",
            has_fixed_path: false,
            service: UpstreamService::Public { origin: "https://huggingface.co", hosts: &[] },
            has_large_files: true,
            kept_headers: &[
                COMMIT_HEADER,
                "x-linked-etag",
                "x-linked-size",
                "x-error-code",
                "x-error-message",
                "x-xet-hash",
            ],
        }
    }

    fn family(&self) -> Family {
        Family::Hub
    }

    fn client_setup(&self, url: &str, token: ClientToken<'_>) -> ClientSetup {
        ClientSetup {
            address: vec![
                ClientSetting::variable("HF_ENDPOINT", url),
                // For llama.cpp.
                ClientSetting::variable("MODEL_ENDPOINT", format!("{url}/")),
            ],
            login: vec![ClientSetting::variable("HF_TOKEN", token.text())],
            // `huggingface_hub` reads the second one before its version 1.0.
            ca_variables: &["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"],
        }
    }

    fn locate(&self, path: &str, query: Option<&str>, _origin: Origin<'_>) -> UpstreamLocation {
        // Drop the query from file downloads. `?download=true` changes only how browsers treat the file, not its content.
        UpstreamLocation::from_path(path, query.filter(|_| revision_of_file(path).is_none()))
    }

    fn repository<'a>(&self, path: &'a str) -> Option<&'a str> {
        revision_of_file(path).and(path.find("/resolve/")).map(|end| &path[..=end])
    }

    fn names_in_body(&self, path: &str) -> Option<crate::preset::BodyNames> {
        super::writes::has_names_in_body(path).then_some(super::writes::names_in)
    }

    fn stand_in(&self, path: &str, _url: &str) -> Option<http::Response<String>> {
        // The hub checks a card again when it is committed.
        (path == "api/validate-yaml")
            .then(|| crate::preset::no_store_response("application/json", "{}".to_owned()))
    }

    fn other_repositories(&self, location: &UpstreamLocation) -> Vec<String> {
        super::access::candidate_repositories(&location.path)
    }

    fn is_of_service(&self, path: &str) -> bool {
        super::access::is_general_endpoint(path)
    }

    fn refusal(&self, path: &str, message: &str) -> Response<String> {
        super::access::refusal(path, message)
    }

    fn whoami(&self, path: &str, user: &str) -> Option<Response<String>> {
        if path != "api/whoami-v2" {
            return None;
        }
        // The Hugging Face CLI's `login` saves the token under `displayName`. The prefix prevents it from overwriting a saved hub token.
        let token = json!({ "displayName": format!("straightway-{user}"), "role": "read" });
        let auth = json!({ "type": "access_token", "accessToken": token });
        let account =
            json!({ "type": "user", "name": user, "fullname": user, "orgs": [], "auth": auth });
        Some(no_store_response("application/json", account.to_string()))
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        if let Some(revision) = revision_of_file(path) {
            let class = if is_commit(revision) {
                FreshnessClass::Immutable
            } else {
                FreshnessClass::Revalidate
            };
            return Some(Resource::new(class, StorageForm::Blob));
        }
        if let Some((_, object)) = LfsObject::of(path) {
            let digest = Digest::from_hex(Algorithm::Sha256, &object.oid);
            return Some(Resource {
                digest,
                ..Resource::new(FreshnessClass::Immutable, StorageForm::Blob)
            });
        }
        let (may_lack_owner, rest) = parse_api_path(path)?;
        // Cache only endpoints that describe repository content. Cacheable requests may use the operator's login from `credentials_file`,
        // so caching other endpoints would expose tokens or settings to every client.
        let is_listing = match rest[..] {
            [owner, name, "revision" | "tree" | "commits", _, ..] | [owner, name, "refs"] => {
                is_valid_name(owner) && is_valid_name(name) && !is_token_endpoint(name)
            }
            [owner, name] | [owner, name, "tree"] => {
                is_valid_name(owner)
                    && is_valid_name(name)
                    && !(may_lack_owner && is_uncacheable_endpoint(name))
            }
            _ if !may_lack_owner => false,
            [name] => is_valid_name(name),
            // Check that `revision` is not an uncacheable endpoint. `a/tree/settings` could also mean the settings of the repository
            // `a/tree`.
            [name, "revision" | "tree", revision, ..] => {
                is_valid_name(name) && !is_uncacheable_endpoint(&percent_decode(revision))
            }
            _ => false,
        };
        is_listing.then(|| Resource::index(Some(HIDE_XET)))
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let (kind, rest, is_api) = split_kind(&location.path)?;
        let mut segments = rest.splitn(5, '/');
        let [first, second, third, fourth] = [(); 4].map(|()| segments.next());
        let first = first?;
        // Decide whether the path starts with `OWNER/NAME` or `NAME/ENDPOINT`. Only old models and datasets have no owner, but an endpoint
        // such as `tree` is also a valid repository name.
        let has_owner = match (second.filter(|second| !second.is_empty()), third) {
            _ if first.strip_suffix(".git").is_some() => false,
            (None, _) => false,
            (Some(_), _) if !matches!(kind, "" | "datasets/") => true,
            (Some(second), third) if is_api => {
                let is_repo_endpoint =
                    matches!(second, "revision" | "tree" | "paths-info" | "refs");
                !(is_repo_endpoint || is_uncacheable_endpoint(second))
                    || third.is_some_and(|segment| {
                        matches!(segment, "revision" | "tree" | "paths-info" | "refs")
                    })
            }
            (Some(second), third) => second != "resolve" || third == Some("resolve"),
        };
        let name_end =
            first.len() + second.filter(|_| has_owner).map_or(0, |segment| 1 + segment.len());
        let name =
            percent_decode(rest[..name_end].strip_suffix(".git").unwrap_or(&rest[..name_end]));
        let mut repository = [kind, &name].concat();
        repository.make_ascii_lowercase();
        let subject = Some(repository)
            .filter(|name| is_repository(name))
            .map(RequestedArtifact::for_repository)?;
        let (action, revision) = if has_owner { (third, fourth) } else { (second, third) };
        let (Some(action), Some(revision)) = (action, revision) else { return Some(subject) };
        let file = rest.get(name_end + action.len() + revision.len() + "///".len()..);
        Some(match (action, file) {
            ("resolve", Some(file)) if !is_api => {
                subject.with_version(percent_decode(revision)).with_file(percent_decode(file))
            }
            ("revision" | "tree" | "paths-info" | "commits", _) if is_api => {
                subject.with_version(percent_decode(revision))
            }
            _ => subject,
        })
    }

    fn other_subjects(&self, location: &UpstreamLocation) -> Vec<RequestedArtifact> {
        // A path that shows no version as it stands may begin with folders of the origin.
        let paths = [&*location.path].into_iter().chain(below_folders(&location.path, '/'));
        let mut subjects =
            paths.filter_map(|path| self.subject(&UpstreamLocation::from_path(path, None)));
        Vec::from_iter(subjects.find(|subject| subject.version.is_some()))
    }

    fn split_name<'a>(&self, input: &'a str) -> (&'a str, Option<&'a str>) {
        input.split_once('@').map_or((input, None), |(name, revision)| (name, Some(revision)))
    }

    fn repository_named(&self, input: &str) -> Option<String> {
        is_repository(input).then(|| input.to_owned())
    }

    fn default_version(&self) -> Option<&'static str> {
        Some("main")
    }

    fn name_form(&self) -> String {
        "huggingface:ORG/MODEL or huggingface:datasets/ORG/NAME, with @REVISION if need be".into()
    }

    fn read_only_post<'a>(&self, path: &'a str) -> Option<ReadOnlyPost<'a>> {
        match path.split('/').collect::<Vec<_>>()[..] {
            ["api", "validate-yaml"] => Some(ReadOnlyPost::Plain),
            ["api", "buckets", owner, name, "paths-info"] => {
                (is_valid_name(owner) && is_valid_name(name)).then_some(ReadOnlyPost::Plain)
            }
            _ if is_paths_info(path) => Some(ReadOnlyPost::PathsInfo),
            _ => ReadOnlyPost::of_git(path, is_repository),
        }
    }

    fn described_path(&self, path: &str) -> Option<String> {
        if let Some(file) = raw_to_resolve_path(path) {
            return Some(file);
        }
        if let Some((repository, rest)) = path.split_once(".git/")
            && is_repository(repository)
        {
            return Some(format!("{repository}/{rest}"));
        }
        let rest = parse_api_path(path).and(path.strip_prefix("api/"))?;
        Some(format!("{}/", rest.strip_prefix("models/").unwrap_or(rest)))
    }

    fn ignores_case(&self) -> bool {
        true
    }

    fn changed_by(&self, path: &str) -> Vec<String> {
        super::writes::invalidated_prefixes(path)
    }

    fn promised_digest(&self, headers: &HeaderMap) -> Option<Digest> {
        stated_digest(headers)
    }

    fn versioned_path(&self, path: &str, headers: &HeaderMap) -> Option<String> {
        path_at_commit(path, header(headers, COMMIT_HEADER)?)
    }

    fn bound_path(&self, client: &Client<'_>) -> Option<String> {
        path_at_commit(client.path, client.target.split_once(COMMIT_QUERY)?.1)
    }

    fn answer(&self, client: &Client<'_>) -> Option<Response<String>> {
        // Answer unhandled requests under the node's Xet path, such as telemetry, with 404. Forwarding them would reveal a token issued by
        // the node to the hub.
        client.path.strip_prefix(XET_FOLDER).filter(|rest| rest.starts_with('/'))?;
        Response::builder().status(StatusCode::NOT_FOUND).body(String::new()).ok()
    }

    fn finish(&self, client: &Client<'_>, head: &mut Response<()>) -> Option<String> {
        if head.status().is_server_error() || head.status() == StatusCode::TOO_MANY_REQUESTS {
            head.headers_mut().entry("x-error-message").or_insert(HUB_ERROR_MESSAGE);
        }
        let is_successful_head = client.method == Method::HEAD && head.status().is_success();
        let headers = head.headers_mut();
        if let Some(url) = is_successful_head.then(|| download_url(client, headers)).flatten() {
            headers.insert(LOCATION, url);
        }
        None
    }
}

fn is_paths_info(path: &str) -> bool {
    parse_api_path(path).is_some_and(|(may_lack_owner, rest)| match rest[..] {
        [owner, name, "paths-info", _] => is_valid_name(owner) && is_valid_name(name),
        // Accept only `main` or a commit as the revision, because `a/paths-info/X` could also mean the endpoint `X` of the repository
        // `a/paths-info`.
        [name, "paths-info", revision] => {
            may_lack_owner && is_valid_name(name) && (revision == "main" || is_commit(revision))
        }
        _ => false,
    })
}

/// Builds the `Location` header for a `HEAD` of a file on a branch. The URL is pinned to the current commit, and the Python client
/// downloads from it.
fn download_url(client: &Client<'_>, headers: &HeaderMap) -> Option<HeaderValue> {
    let commit = header(headers, COMMIT_HEADER)?;
    path_at_commit(client.path, commit)?;
    let path = client.target.split('?').next()?;
    format!("{}{}", client.node, pin_to_commit(path, Some(commit))).into_bytes().try_into().ok()
}

/// Replaces the branch or tag in a file's `resolve/` path with `commit`.
fn path_at_commit(path: &str, commit: &str) -> Option<String> {
    let revision =
        revision_of_file(path).filter(|revision| !is_commit(revision) && is_commit(commit))?;
    let commit_path =
        path.replacen(&format!("/resolve/{revision}/"), &format!("/resolve/{commit}/"), 1);
    (revision_of_file(&commit_path) == Some(commit)).then_some(commit_path)
}

/// Whether the first segment of `text` is an uncacheable API endpoint, such as `settings` or `xet-read-token`. The comparison ignores case,
/// because the hub may do so too.
fn is_uncacheable_endpoint(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let first_segment = text.split('/').next().unwrap_or_default();
    UNCACHEABLE_ENDPOINTS.contains(&first_segment) || is_token_endpoint(first_segment)
}

fn is_token_endpoint(name: &str) -> bool {
    ["xet-read-token", "xet-write-token"].iter().any(|endpoint| name.eq_ignore_ascii_case(endpoint))
}
