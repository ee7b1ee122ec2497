//! The preset for OCI registries, which serve container images and Ollama models.
//!
//! Clients send credentials only after a 401 challenge, so the node sends a challenge that points to its own token endpoint. The bearer
//! token from that endpoint is the client's `Basic` header in base64url, so the node needs neither state nor an origin request to issue it.
//! A client that logs in with one of the node's own tokens gets that token back.
use data_encoding::{BASE64_NOPAD, BASE64URL_NOPAD};
use http::header::{CONTENT_TYPE, LOCATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use serde_json::json;

use crate::client_setup::{ClientSetup, ClientToken};
use crate::digest::{Algorithm, Digest};
use crate::path::{below_folders, file_name, percent_decode, with_trailing_slash};
use crate::preset::{
    Client, Family, Origin, Preset, PresetInfo, UpstreamLocation, UpstreamService, header,
    parse_host,
};
use crate::read_only::ReadOnlyPost;
use crate::resource::{FreshnessClass, Resource, StorageForm};
use crate::subject::RequestedArtifact;

const HUB: &str = "registry-1.docker.io";
/// The host names that refer to Docker Hub.
const DOCKER_HUB_HOSTS: [&str; 3] = ["docker.io", "index.docker.io", HUB];
/// The `Accept` header for upstream manifest requests. It lists all manifest types, whatever the client accepts, because registries vary
/// their response by `Accept` without declaring that in `Vary`.
const ACCEPT_MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
pub(crate) const OLLAMA: &str = "registry.ollama.ai";
const ANONYMOUS: &str = "anonymous";

#[derive(Debug)]
pub(crate) struct Docker;

impl Preset for Docker {
    fn about(&self) -> &'static PresetInfo {
        &PresetInfo {
            name: "docker",
            path: "/v2/",
            has_fixed_path: true,
            service: UpstreamService::Public {
                origin: "https://registry-1.docker.io",
                hosts: &["ghcr.io", "quay.io", "registry.k8s.io", OLLAMA],
            },
            has_large_files: true,
            kept_headers: &["docker-content-digest", "oci-filters-applied", "warning"],
        }
    }

    fn family(&self) -> Family {
        Family::Image
    }

    fn client_setup(&self, url: &str, _token: ClientToken<'_>) -> ClientSetup {
        let host = url.split('/').nth(2).unwrap_or(url);
        let address =
            format!("in daemon.json: \"registry-mirrors\": [\"{}\"]", url.trim_end_matches("/v2"));
        let login = format!(
            "echo \"$TOKEN\" | docker login {host} -u team --password-stdin  # then pull {host}/IMAGE, because registry-mirrors sends no token"
        );
        ClientSetup::manual(address, login)
    }

    fn base(&self, origin_path: &str) -> String {
        let path = with_trailing_slash(origin_path);
        if path.contains("/v2/") { path } else { path + "v2/" }
    }

    fn base_of_others(&self) -> &'static str {
        "/v2/"
    }

    fn locate(&self, path: &str, query: Option<&str>, origin: Origin<'_>) -> UpstreamLocation {
        let (namespaces, other_parameters): (Vec<_>, Vec<_>) = query
            .into_iter()
            .flat_map(|query| query.split('&'))
            .partition(|parameter| parameter.starts_with("ns="));
        let (host, path) = match (namespaces.first(), split_registry_host(path)) {
            (Some(ns_parameter), _) => (
                Some(percent_decode(&ns_parameter["ns=".len()..]).to_ascii_lowercase()),
                path.to_owned(),
            ),
            (None, Some((host, rest))) => (Some(host), rest),
            (None, None) => (None, path.to_owned()),
        };
        let host = host.filter(|host| host != origin.host && !DOCKER_HUB_HOSTS.contains(&&**host));
        let is_official = host.is_none()
            && origin.host == HUB
            && parse_endpoint(&path).is_some_and(|(name, ..)| !name.contains('/'));
        UpstreamLocation {
            host,
            path: if is_official { format!("library/{path}") } else { path },
            query: (!other_parameters.is_empty()).then(|| other_parameters.join("&")),
        }
    }

    fn locate_at_origin(
        &self,
        path: &str,
        query: Option<&str>,
        origin: Origin<'_>,
    ) -> Option<UpstreamLocation> {
        // A first segment that looks like a host may be an owner name with a dot. That is impossible on Docker Hub, whose owner names have
        // no dots.
        let may_be_name = origin.host != HUB && namespace(query).is_none();
        let location =
            UpstreamLocation { host: None, path: path.to_owned(), query: query.map(str::to_owned) };
        (may_be_name && parse_endpoint(path).is_some()).then_some(location)
    }

    fn path_on(&self, host: &str, path: &str) -> String {
        format!("{host}/{path}")
    }

    fn target_on(&self, host: &str, target: &str) -> String {
        let separator = if target.contains('?') { '&' } else { '?' };
        format!("{target}{separator}ns={host}")
    }

    fn other_repositories(&self, location: &UpstreamLocation) -> Vec<String> {
        // The origin may be a mirror of Docker Hub, which resolves `NAME` to `library/NAME`.
        let name = parse_endpoint(&location.path)
            .map(|(name, ..)| name)
            .filter(|name| !name.contains('/'));
        name.filter(|_| location.host.is_none())
            .map(|name| format!("library/{name}"))
            .into_iter()
            .collect()
    }

    // A registry that proxies another has its images below a project. A name's last segment alone is another image, and so is the same
    // name at another host.
    fn other_names(&self, repository: &str) -> Vec<String> {
        if repository.split('/').next().and_then(parse_host).is_some() {
            return Vec::new();
        }
        below_folders(repository, '/').filter(|it| it.contains('/')).map(str::to_owned).collect()
    }

    fn is_floating(&self, path: &str) -> bool {
        parse_endpoint(path).is_some_and(|(_, action, reference)| {
            action == "manifests" && parse_digest(&percent_decode(reference)).is_none()
        })
    }

    fn version_keys(&self, version: &str) -> Vec<String> {
        Vec::from_iter(parse_digest(&version.to_ascii_lowercase()).map(|it| it.to_string()))
    }

    fn refusal(&self, _path: &str, message: &str) -> Response<String> {
        error_response(StatusCode::FORBIDDEN, "", message)
    }

    fn absence(&self, path: &str, message: &str) -> Response<String> {
        error_response(StatusCode::NOT_FOUND, action_of(path), message)
    }

    fn name_at_origin<'a>(&self, input: &'a str, origin: Origin<'_>) -> Option<&'a str> {
        let (host, name) = input.split_once('/')?;
        let mut known = DOCKER_HUB_HOSTS.into_iter().chain([origin.host]);
        known.any(|known| known.eq_ignore_ascii_case(host)).then_some(name)
    }

    fn read_only_post<'a>(&self, path: &'a str) -> Option<ReadOnlyPost<'a>> {
        (path == "token").then_some(ReadOnlyPost::Plain)
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        let (name, action, reference) = parse_endpoint(path)?;
        let digest = parse_digest(&percent_decode(reference));
        let resource = match (action, digest) {
            ("blobs" | "manifests", digest @ Some(_)) => {
                Resource { digest, ..Resource::new(FreshnessClass::Immutable, StorageForm::Blob) }
            }
            ("manifests", None) => Resource::new(FreshnessClass::Revalidate, StorageForm::Blob),
            ("tags" | "referrers", _) => Resource::index(None),
            _ => return None,
        };
        Some(Resource {
            accept: if action == "manifests" { ACCEPT_MANIFESTS } else { Resource::ACCEPT_ANY },
            scope: Some(format!("repository:{name}:pull")),
            ..resource
        })
    }

    fn repository<'a>(&self, path: &'a str) -> Option<&'a str> {
        let path = path.split('?').next()?;
        parse_endpoint(path).map(|(name, ..)| &path[..=name.len()])
    }

    fn subject(&self, location: &UpstreamLocation) -> Option<RequestedArtifact> {
        let (name, action, reference) = parse_endpoint(&location.path)?;
        let subject = match &location.host {
            Some(host) => RequestedArtifact::for_repository(format!("{host}/{name}")),
            None => RequestedArtifact::for_repository(name),
        };
        Some(match action {
            "manifests" => subject.with_version(percent_decode(reference)),
            "blobs" => subject.with_file(percent_decode(reference)),
            _ => subject,
        })
    }

    fn split_name<'a>(&self, input: &'a str) -> (&'a str, Option<&'a str>) {
        // Accept skopeo's `docker://IMAGE` syntax by stripping the two slashes.
        let input = input.strip_prefix("//").unwrap_or(input);
        let (without_digest, digest) =
            input.split_once('@').map_or((input, None), |(a, b)| (a, Some(b)));
        let name_and_tag = without_digest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
        (
            name_and_tag.map_or(without_digest, |(name, _)| name),
            digest.or(name_and_tag.map(|(_, tag)| tag)),
        )
    }

    fn repository_named(&self, input: &str) -> Option<String> {
        let host_and_path =
            input.split_once('/').and_then(|(host, path)| Some((parse_host(host)?, path)));
        let (host, path) = host_and_path.map_or((None, input), |(host, path)| (Some(host), path));
        let is_host = |host: &String| host.split(':').all(is_name_word);
        let is_valid = host.iter().all(is_host) && path.split('/').all(is_name_word);
        let host = host.filter(|host| !DOCKER_HUB_HOSTS.contains(&&**host));
        is_valid.then(|| host.map_or_else(|| path.to_owned(), |host| format!("{host}/{path}")))
    }

    fn short_name<'a>(&self, repository: &'a str) -> Option<&'a str> {
        repository.strip_prefix("library/").filter(|name| !name.contains('/'))
    }

    fn long_name(&self, short_name: &str) -> Option<String> {
        (!short_name.contains('/')).then(|| format!("library/{short_name}"))
    }

    fn is_version(&self, input: &str) -> bool {
        let is_short_digest = input.strip_prefix("sha256:").is_some_and(|hex| {
            (7..40).contains(&hex.len()) && hex.bytes().all(|byte| byte.is_ascii_hexdigit())
        });
        is_name_word(input) || parse_digest(input).is_some() || is_short_digest
    }

    fn default_version(&self) -> Option<&'static str> {
        Some("latest")
    }

    fn version_mark(&self, version: &str) -> char {
        if version.contains(':') { '@' } else { ':' }
    }

    fn name_form(&self) -> String {
        "docker:IMAGE, docker:IMAGE:TAG, docker:HOST/OWNER/IMAGE@sha256:HEX or ollama:MODEL:TAG"
            .into()
    }

    fn promised_digest(&self, headers: &HeaderMap) -> Option<Digest> {
        // Ignore the digest of a signed schema 1 manifest. It is computed without the signatures, so it would not match the body.
        let is_signed = header(headers, "content-type")
            .is_some_and(|media_type| media_type.contains("+prettyjws"));
        parse_digest(header(headers, "docker-content-digest")?).filter(|_| !is_signed)
    }

    fn lasting_path(&self, path: &str, digest: &Digest) -> Option<String> {
        parse_endpoint(path).map(|(name, action, _)| format!("{name}/{action}/{digest}"))
    }

    fn answer(&self, client: &Client<'_>) -> Option<Response<String>> {
        let is_read = matches!(*client.method, Method::GET | Method::HEAD);
        let has_credentials = client.authorization.is_some() || client.node_login.is_some();
        Some(match client.path {
            // Issue tokens only for `GET` and `HEAD`. containerd tries `POST` first, and falls back to `GET` after a 404.
            "token" if is_read => token_response(client),
            "token" => error_response(StatusCode::NOT_FOUND, "", "ask for a token with GET"),
            _ if !is_read => {
                let message = "a mirror takes no pushes of names outside its own_names, and deletes no single blob";
                error_response(StatusCode::METHOD_NOT_ALLOWED, "", message)
            }
            "" if has_credentials => json_response(StatusCode::OK, "{}".to_owned()),
            "" => error_response(StatusCode::UNAUTHORIZED, "", "ask for a token"),
            path if parse_endpoint(path).is_none() && split_registry_host(path).is_none() => {
                let message = "a mirror only serves manifests, blobs and tags";
                error_response(StatusCode::NOT_FOUND, action_of(path), message)
            }
            _ => return None,
        })
    }

    fn unknown_host(&self, host: &str) -> Option<Response<String>> {
        let message = format!("this mirror does not serve {host}; add it to allow_hosts");
        Some(error_response(StatusCode::NOT_FOUND, "tags", &message))
    }

    fn credentials(&self, client: &Client<'_>) -> Option<HeaderValue> {
        let authorization = client.authorization?;
        let basic_auth = match authorization.to_str().ok().and_then(|text| text.split_once(' ')) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
                let decoded = BASE64URL_NOPAD.decode(token.trim().as_bytes()).ok();
                decoded.and_then(|bytes| HeaderValue::from_bytes(&bytes).ok())
            }
            _ => Some(authorization.clone()),
        };
        basic_auth.filter(is_basic)
    }

    fn finish(&self, client: &Client<'_>, head: &mut Response<()>) -> Option<String> {
        let status = head.status();
        let headers = head.headers_mut();
        headers.insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
        let mut set_header = |name, text: &str| {
            if let Ok(value) = HeaderValue::from_str(text) {
                headers.insert(name, value);
            }
        };
        if status == StatusCode::UNAUTHORIZED {
            let challenge =
                format!("Bearer realm=\"{}/v2/token\",service=\"straightway\"", client.node);
            set_header(WWW_AUTHENTICATE, &challenge);
        }
        let action = action_of(client.path);
        if let Some(registry) = namespace(client.target.split_once('?').map(|(_, query)| query)) {
            set_header(HeaderName::from_static("oci-namespace"), &percent_decode(registry));
        }
        // Set `Location` to the blob's own URL. Ollama sends its range requests to that URL, and fails if the header is missing.
        if status.is_success() && action == "blobs" {
            set_header(LOCATION, client.target);
        }
        // Set `Docker-Content-Digest` from the path. When a registry redirects to its storage server, neither response has this header.
        if let Some(digest) = parse_digest(&percent_decode(file_name(client.path)))
            && status.is_success()
            && action != "referrers"
        {
            set_header(HeaderName::from_static("docker-content-digest"), &digest.to_string());
        }
        // Add a message to an error response that has no body, such as the answer to a probe of the origin. Clients show the error body to
        // their users.
        let message = match status.as_u16() {
            401 | 403 | 404 => "the registry does not have this, or does not let you read it",
            429 => "the registry limits requests; try again later, or log in",
            400 | 500.. => "the registry has failed to answer this request",
            _ => return None,
        };
        let has_no_body = header(headers, "content-length").is_none_or(|len| len == "0");
        (!action.is_empty() && has_no_body).then(|| {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            error_response(status, action, message).into_body()
        })
    }
}

/// Parses a registry API path into `(repository, action, reference)`, such as `("alpine", "manifests", "latest")`.
fn parse_endpoint(path: &str) -> Option<(&str, &str, &str)> {
    let (rest, reference) = path.rsplit_once('/')?;
    let (name, action) = rest.rsplit_once('/')?;
    let is_valid_segment = |segment: &str| {
        segment.starts_with(|first: char| first.is_ascii_alphanumeric())
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    let is_known_endpoint = match action {
        "blobs" | "referrers" => parse_digest(&percent_decode(reference)).is_some(),
        "manifests" => !reference.is_empty(),
        _ => (action, reference) == ("tags", "list"),
    };
    (is_known_endpoint && name.split('/').all(is_valid_segment))
        .then_some((name, action, reference))
}

/// Whether `text` is valid as a tag or as one segment of an image name.
fn is_name_word(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Returns the second-to-last path segment, such as `manifests`, or an empty string.
fn action_of(path: &str) -> &str {
    path.rsplit('/').nth(1).unwrap_or_default()
}

/// Returns the `ns` query parameter, in which containerd passes the upstream registry's host.
fn namespace(query: Option<&str>) -> Option<&str> {
    query?.split('&').find_map(|parameter| parameter.strip_prefix("ns="))
}

/// If the first segment of `path` is a registry host, returns that host and the path on that registry.
fn split_registry_host(path: &str) -> Option<(String, String)> {
    let (first_segment, rest) = path.split_once('/')?;
    let (host, path) = match first_segment.strip_prefix('_') {
        Some(encoded_segment) => {
            let (host, owner) =
                encoded_segment.split_once("__").unwrap_or((encoded_segment, "library"));
            (decode_host(host), format!("{owner}/{rest}"))
        }
        None => (parse_host(first_segment)?, rest.to_owned()),
    };
    (parse_endpoint(rest).is_some() && parse_endpoint(&path).is_some()).then_some((host, path))
}

/// Decodes the `HOST` part of a `_HOST__OWNER` path segment, for example `example_com-5000` to `example.com:5000`. Ollama users select a
/// registry this way, because a model's owner must be a single segment without dots or colons. The form is unambiguous, because no OCI name
/// starts with `_`.
fn decode_host(encoded_host: &str) -> String {
    let host = encoded_host.to_ascii_lowercase().replace('_', ".");
    match host.rsplit_once('-') {
        _ if host == "ollama" => OLLAMA.to_owned(),
        Some((name, port)) if port.parse::<u16>().is_ok() => format!("{name}:{port}"),
        _ => host,
    }
}

fn parse_digest(text: &str) -> Option<Digest> {
    let digest = text.parse::<Digest>().ok()?;
    matches!(digest.algorithm(), Algorithm::Sha256 | Algorithm::Sha512).then_some(digest)
}

fn is_basic(value: &HeaderValue) -> bool {
    value.as_bytes().get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"basic "))
}

/// The password or the bearer token in an `Authorization`.
fn secret_in(login: &HeaderValue) -> Option<String> {
    let secret = login.to_str().ok()?.split_once(' ')?.1.trim();
    if !is_basic(login) {
        return Some(secret.to_owned());
    }
    let pair = BASE64_NOPAD.decode(secret.trim_end_matches('=').as_bytes()).ok()?;
    Some(str::from_utf8(&pair).ok()?.split_once(':')?.1.to_owned())
}

fn token_response(client: &Client<'_>) -> Response<String> {
    let basic_auth = client.authorization.filter(|value| is_basic(value));
    let for_service = basic_auth.map(|basic_auth| BASE64URL_NOPAD.encode(basic_auth.as_bytes()));
    let token = client.node_login.and_then(secret_in).or(for_service);
    let token = token.as_deref().unwrap_or(ANONYMOUS);
    let document = json!({ "token": token, "access_token": token, "expires_in": 86400 });
    json_response(StatusCode::OK, document.to_string())
}

/// Builds a JSON error response, with the OCI error code that matches `status` and `action`.
fn error_response(status: StatusCode, action: &str, message: &str) -> Response<String> {
    let code = match (status.as_u16(), action) {
        (401, _) => "UNAUTHORIZED",
        (403, _) => "DENIED",
        (404, "blobs") => "BLOB_UNKNOWN",
        (404, "manifests") => "MANIFEST_UNKNOWN",
        (404, "tags" | "referrers") => "NAME_UNKNOWN",
        (429, _) => "TOOMANYREQUESTS",
        (500.., _) => "UNAVAILABLE",
        _ => "UNSUPPORTED",
    };
    json_response(status, json!({ "errors": [{ "code": code, "message": message }] }).to_string())
}

fn json_response(status: StatusCode, json: String) -> Response<String> {
    let mut response = Response::new(json);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert("cache-control", HeaderValue::from_static("no-store"));
    response
}
