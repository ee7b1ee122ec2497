//! OCI registries: container images, and the models of Ollama.
//!
//! Clients send credentials only after a challenge, so the node makes one itself. Its token is the client's `Basic` value in another
//! encoding, which needs no state and no origin.
use data_encoding::BASE64URL_NOPAD;
use http::header::{CONTENT_TYPE, LOCATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use serde_json::json;

use crate::digest::{Algorithm, Digest};
use crate::preset::{
    About, Client, Origin, Place, Preset, Service, decoded, folder, header, host_in,
};
use crate::resource::{Class, Form, Resource};

const HUB: &str = "registry-1.docker.io";
/// The names by which clients mean the default registry.
const DEFAULT_NAMES: [&str; 3] = ["docker.io", "index.docker.io", HUB];
/// All types, whatever the client accepts: registries answer by this field without saying so in `Vary`.
const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";
const ANONYMOUS: &str = "anonymous";

#[derive(Debug)]
pub(super) struct Docker;

impl Preset for Docker {
    fn about(&self) -> &'static About {
        &About {
            name: "docker",
            path: "/v2/",
            has_fixed_path: true,
            service: Service::Public {
                origin: "https://registry-1.docker.io",
                hosts: &["ghcr.io", "quay.io", "registry.k8s.io", "registry.ollama.ai"],
            },
            has_large_files: true,
            kept_headers: &["docker-content-digest", "oci-filters-applied"],
        }
    }

    fn client_setting(&self, url: &str) -> String {
        format!("in daemon.json: \"registry-mirrors\": [\"{}\"]", url.trim_end_matches("/v2"))
    }

    fn base(&self, origin_path: &str) -> String {
        let path = folder(origin_path);
        if path.contains("/v2/") { path } else { path + "v2/" }
    }

    fn base_of_others(&self) -> &'static str {
        "/v2/"
    }

    fn locate(&self, path: &str, query: Option<&str>, origin: Origin<'_>) -> Place {
        let (namespaces, others): (Vec<_>, Vec<_>) = query
            .into_iter()
            .flat_map(|query| query.split('&'))
            .partition(|one| one.starts_with("ns="));
        let in_path = path.split_once('/').and_then(|(first, rest)| Some((host_in(first)?, rest)));
        let (host, path) = match (namespaces.first(), in_path) {
            (Some(named), _) => (Some(decoded(&named["ns=".len()..]).to_ascii_lowercase()), path),
            (None, Some((host, rest))) if endpoint(rest).is_some() => (Some(host), rest),
            _ => (None, path),
        };
        let host = host.filter(|host| host != origin.host && !DEFAULT_NAMES.contains(&&**host));
        let is_official = host.is_none()
            && origin.host == HUB
            && endpoint(path).is_some_and(|(name, ..)| !name.contains('/'));
        Place {
            host,
            path: if is_official { format!("library/{path}") } else { path.to_owned() },
            query: (!others.is_empty()).then(|| others.join("&")),
        }
    }

    fn path_on(&self, host: &str, path: &str) -> String {
        format!("{host}/{path}")
    }

    fn classify(&self, path: &str, _accept: &str) -> Option<Resource> {
        let (name, action, reference) = endpoint(path)?;
        let digest = digest_in(&decoded(reference));
        let resource = match (action, digest) {
            ("blobs" | "manifests", digest @ Some(_)) => {
                Resource { digest, ..Resource::new(Class::Immutable, Form::Blob) }
            }
            ("manifests", None) => Resource::new(Class::Revalidate, Form::Blob),
            ("tags" | "referrers", _) => Resource::index(None),
            _ => return None,
        };
        Some(Resource {
            accept: if action == "manifests" { MANIFESTS } else { Resource::ANY },
            scope: Some(format!("repository:{name}:pull")),
            ..resource
        })
    }

    fn repository<'a>(&self, path: &'a str) -> Option<&'a str> {
        let path = path.split('?').next()?;
        endpoint(path).map(|(name, ..)| &path[..=name.len()])
    }

    fn promised_digest(&self, headers: &HeaderMap) -> Option<Digest> {
        // The digest of a signed manifest of schema 1 leaves out the signatures.
        let is_signed =
            header(headers, "content-type").is_some_and(|own| own.contains("+prettyjws"));
        digest_in(header(headers, "docker-content-digest")?).filter(|_| !is_signed)
    }

    fn lasting_path(&self, path: &str, digest: &Digest) -> Option<String> {
        endpoint(path).map(|(name, action, _)| format!("{name}/{action}/{digest}"))
    }

    fn answer(&self, client: &Client<'_>) -> Option<Response<String>> {
        let is_read = matches!(*client.method, Method::GET | Method::HEAD);
        let has_login = client.authorization.is_some() || client.has_node_token;
        Some(match client.path {
            // After a 404 for `POST`, containerd asks with `GET`.
            "token" if is_read => token(client),
            "token" => error(StatusCode::NOT_FOUND, "ask for a token with GET"),
            _ if !is_read => error(StatusCode::METHOD_NOT_ALLOWED, "a mirror takes no pushes"),
            "" if has_login => reply(StatusCode::OK, "{}".to_owned()),
            "" => error(StatusCode::UNAUTHORIZED, "ask for a token"),
            path if endpoint(path).is_none() && endpoint(after_host(path)).is_none() => {
                error(StatusCode::NOT_FOUND, "a mirror only serves manifests, blobs and tags")
            }
            _ => return None,
        })
    }

    fn unknown_host(&self, host: &str) -> Option<Response<String>> {
        let message = format!("this mirror does not serve {host}; add it to allow_hosts");
        Some(error(StatusCode::NOT_FOUND, &message))
    }

    fn credentials(&self, client: &Client<'_>) -> Option<HeaderValue> {
        let typed = client.authorization?;
        let basic = match typed.to_str().ok().and_then(|text| text.split_once(' ')) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
                let decoded = BASE64URL_NOPAD.decode(token.trim().as_bytes()).ok();
                decoded.and_then(|bytes| HeaderValue::from_bytes(&bytes).ok())
            }
            _ => Some(typed.clone()),
        };
        basic.filter(is_basic)
    }

    fn finish(&self, client: &Client<'_>, head: &mut Response<()>) -> Option<String> {
        let (status, headers) = (head.status(), head.headers_mut());
        headers.insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
        let mut set = |name, text: &str| {
            if let Ok(value) = HeaderValue::from_str(text) {
                headers.insert(name, value);
            }
        };
        if status == StatusCode::UNAUTHORIZED {
            let realm =
                format!("Bearer realm=\"{}/v2/token\",service=\"straightway\"", client.node);
            set(WWW_AUTHENTICATE, &realm);
        }
        let action = endpoint(client.path).or_else(|| endpoint(after_host(client.path)));
        // Ollama asks for its ranges there, and fails without it.
        if status.is_success() && matches!(action, Some((_, "blobs", _))) {
            set(LOCATION, client.target);
        }
        // The answer to a probe has no body, and clients show their users what an error's body says.
        let is_bare = header(headers, "content-length").is_none_or(|len| len == "0");
        (action.is_some() && is_bare && matches!(status.as_u16(), 401 | 403 | 404)).then(|| {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            error(status, "the registry does not have this, or does not let you read it")
                .into_body()
        })
    }
}

/// The repository, the action and the reference in `NAME/ACTION/REFERENCE`.
fn endpoint(path: &str) -> Option<(&str, &str, &str)> {
    let (rest, reference) = path.rsplit_once('/')?;
    let (name, action) = rest.rsplit_once('/')?;
    let is_word = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_alphanumeric())
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    let is_known = match action {
        "blobs" | "referrers" => digest_in(&decoded(reference)).is_some(),
        "manifests" => !reference.is_empty(),
        _ => (action, reference) == ("tags", "list"),
    };
    (is_known && name.split('/').all(is_word)).then_some((name, action, reference))
}

fn after_host(path: &str) -> &str {
    path.split_once('/').filter(|(first, _)| host_in(first).is_some()).map_or("", |(_, rest)| rest)
}

fn digest_in(text: &str) -> Option<Digest> {
    let digest = text.parse::<Digest>().ok()?;
    matches!(digest.algorithm(), Algorithm::Sha256 | Algorithm::Sha512).then_some(digest)
}

fn is_basic(value: &HeaderValue) -> bool {
    value.as_bytes().get(..6).is_some_and(|start| start.eq_ignore_ascii_case(b"basic "))
}

fn token(client: &Client<'_>) -> Response<String> {
    let basic = client.authorization.filter(|value| is_basic(value));
    let token =
        basic.map_or(ANONYMOUS.to_owned(), |basic| BASE64URL_NOPAD.encode(basic.as_bytes()));
    let document = json!({ "token": token, "access_token": token, "expires_in": 86400 });
    reply(StatusCode::OK, document.to_string())
}

fn error(status: StatusCode, message: &str) -> Response<String> {
    let code = match status {
        StatusCode::UNAUTHORIZED => "UNAUTHORIZED",
        StatusCode::FORBIDDEN => "DENIED",
        StatusCode::NOT_FOUND => "MANIFEST_UNKNOWN",
        _ => "UNSUPPORTED",
    };
    reply(status, json!({ "errors": [{ "code": code, "message": message }] }).to_string())
}

fn reply(status: StatusCode, json: String) -> Response<String> {
    let mut response = Response::new(json);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert("cache-control", HeaderValue::from_static("no-store"));
    response
}
