//! Maps a mirror's request paths to upstream URLs, and upstream links back to request paths.
use std::borrow::Cow;
use std::time::Duration;

use http::uri::{Authority, Scheme};
use http::{HeaderValue, Uri};
use straightway_mirrors::{
    Algorithm, Digest, Origin, Preset, Resource, Sha256, StorageForm, UpstreamLocation,
    UpstreamService,
};

use super::allow::ServerTrust;
use super::listing::FileListing;
use super::retention::Retention;
use super::settings::{HostHeader, MirrorSettings, OriginAddress, RouteSettings};
use super::{
    Route, Routes, Target, has_host_characters, spelling, truncate_and_hash, without_default_port,
};

/// A mirror's default freshness lifetime for 404s, and for mutable responses that state no lifetime.
const DEFAULT_TTL: Duration = Duration::from_mins(1);

/// What a mirror does with a path.
pub(crate) enum MirrorRouting {
    Cached(Box<LocatedResource>),
    /// The request goes to the origin unchanged.
    Forwarded,
    /// The path refers to this host, which the mirror is not allowed to contact.
    Refused(String),
}

/// A mirror resource with its upstream location and cache key.
#[derive(Debug, Clone)]
pub(crate) struct LocatedResource {
    pub(crate) resource: Resource,
    /// The resource's normalized host, path and query.
    pub(crate) place: UpstreamLocation,
    /// The request target for the origin, and the cache key. The path and query keep the client's encoding, because a signature may cover
    /// them. The cache key is the normalized URL. The resource's entries are stored under that key or under `key#suffix`.
    pub(crate) target: Target,
    /// The cache key prefix of the upstream service. Bodies that are cached by digest are stored under this prefix.
    pub(crate) root: String,
    /// The resource's full URL, if the request path names an upstream host other than the route's origin. `None` if the resource is on the
    /// route's origin.
    pub(crate) external_url: Option<Uri>,
    /// If `true`, the origin's package index must link to the file before the node may fetch it from the other host (`external_url`).
    pub(crate) needs_link: bool,
    /// The path and cache key as the client wrote them. `None` if the normalized form in `place` is used instead.
    pub(crate) client_spelling: Option<Box<ClientSpelling>>,
    /// Whether the origin might have the resource under another spelling of its name. If so, a 404 is not cached.
    pub(crate) is_ambiguous: bool,
    pub(crate) listing: Option<Box<FileListing>>,
}

/// A resource's path and cache key as the client wrote them, before normalization.
#[derive(Debug, Clone)]
pub(crate) struct ClientSpelling {
    pub(crate) path: String,
    pub(crate) key: String,
}

impl LocatedResource {
    /// Returns the cache key `ROOT#DIGEST` that all paths of a blob share. `None` for other files, and for digests other than SHA-256.
    pub(crate) fn blob_key(&self, digest: &Digest) -> Option<String> {
        (self.resource.form == StorageForm::Blob && digest.algorithm() == Algorithm::Sha256)
            .then(|| format!("{}#{digest}", self.root))
    }

    /// The path to send to the origin: the client's original form if it was preserved, or else the normalized path.
    pub(crate) fn upstream_path(&self) -> &str {
        self.client_spelling
            .as_ref()
            .map_or(&self.place.path, |client_spelling| &client_spelling.path)
    }

    /// Converts `key`, which is this resource's cache key or key prefix, to its upstream URL.
    pub(crate) fn url_of<'k>(&self, route: &Route, key: &'k str) -> Cow<'k, str> {
        if self.external_url.is_some() { key.into() } else { route.url_of(key) }
    }

    /// Attaches `listing`, the package index's entry for this file. If the index links to the file with a signed URL, also changes the
    /// cache key from `URL?QUERY` to `URL#link-ID`, where `ID` is `listing.link_id`.
    pub(crate) fn set_listing(&mut self, listing: FileListing) {
        if let Some((id, (url, _))) = listing.link_id.as_ref().zip(self.target.key.split_once('?'))
        {
            // Clients cannot forge this key, because request targets never contain `#`. Only a client that has a link from the index can
            // reach it.
            let mut key = format!("{url}#link-{id}");
            truncate_and_hash(&mut key);
            let key = std::mem::replace(&mut self.target.key, key);
            let path = &self.place.path;
            self.client_spelling
                .get_or_insert_with(|| Box::new(ClientSpelling { path: path.clone(), key }));
            self.needs_link = false;
        }
        self.listing = Some(Box::new(listing));
    }
}

impl RouteSettings {
    /// Returns a placeholder origin for an offline mirror that has no URL. Its `.invalid` host never resolves (RFC 2606).
    fn placeholder_origin(preset: &dyn Preset) -> Result<OriginAddress, String> {
        format!("https://{}.invalid", preset.about().name).parse()
    }

    /// Gives a mirror without an origin URL its own placeholder origin, derived from the route's path. Cache keys contain the origin, so
    /// mirrors with the same placeholder would share entries. A mirror at its default path keeps the default placeholder.
    pub(super) fn make_placeholder_unique(&mut self) {
        let Some(about) = self
            .mirror
            .as_ref()
            .filter(|mirror| mirror.has_default_origin)
            .map(|mirror| mirror.preset.about())
        else {
            return;
        };
        if matches!(about.service, UpstreamService::Configured { .. })
            && self.path != about.path
            && let [OriginAddress::Server { authority, .. }] = &mut self.origins[..]
        {
            let label = data_encoding::HEXLOWER.encode(&Sha256::digest(&self.path)[..4]);
            if let Ok(placeholder) = format!("{label}.{}.invalid", about.name).parse() {
                *authority = placeholder;
            }
        }
    }

    /// Returns an error message if this route is an online mirror that needs an origin URL but has none.
    #[doc(hidden)]
    pub fn missing_url(&self) -> Option<String> {
        let about = self
            .mirror
            .as_ref()
            .filter(|mirror| mirror.has_default_origin && !self.offline)?
            .preset
            .about();
        let UpstreamService::Configured { found_by } = &about.service else { return None };
        let name = about.name;
        Some(format!(
            "the mirror {name} has no built-in address; give the URL that your clients use today, as in --mirror {name}=URL or origin = \"URL\": {found_by}"
        ))
    }

    /// Creates the default settings for a mirror. If `origins` is empty, uses the preset's public service, or a placeholder address if the
    /// preset has none.
    ///
    /// # Errors
    /// Returns a user-facing message if an origin is a folder.
    #[doc(hidden)]
    pub fn for_mirror(
        preset: &'static dyn Preset,
        mut origins: Vec<OriginAddress>,
    ) -> Result<Self, String> {
        let about = preset.about();
        let has_default_origin = origins.is_empty();
        match about.service {
            UpstreamService::Public { origin, .. } if has_default_origin => {
                origins.push(origin.parse()?);
            }
            UpstreamService::Configured { .. } if has_default_origin => {
                origins.push(Self::placeholder_origin(preset)?);
            }
            _ => {}
        }
        let mut configured_paths = Vec::new();
        for origin in &mut origins {
            let OriginAddress::Server { path, .. } = origin else {
                return Err("the origin of a mirror is a server; write its URL".into());
            };
            let configured_path = path.take().unwrap_or_default();
            *path = Some(preset.base(&configured_path));
            configured_paths.push(configured_path);
        }
        let origin_path = configured_paths.into_iter().next().unwrap_or_default();
        let mut route = Self::new(origins);
        about.path.clone_into(&mut route.path);
        route.mirror = Some(MirrorSettings {
            preset,
            origin_path,
            has_default_origin,
            xet_from: None,
            fetch_ahead: preset.family().installs().is_some(),
            signing_key: None,
            rules: None,
            retention: Retention::default(),
        });
        route.policy.default_lifetime = Some(DEFAULT_TTL);
        route.policy.not_found_lifetime = Some(DEFAULT_TTL);
        route.policy.stale_if_error = Duration::MAX;
        // Revalidation needs no rate limit here. A mirror drops its clients' cache directives, so only the node itself can request one.
        route.policy.client_validation_interval = Duration::ZERO;
        Ok(route)
    }
}

impl Routes {
    /// Whether a mirror may have stored other forms of the resource at the URL `key`. Their cache keys look like `key#suffix`.
    pub fn may_have_forms(&self, key: &str) -> bool {
        let Ok(url) = key.parse::<Uri>() else { return false };
        self.all.iter().any(|route| {
            let Some(mirror) = &route.settings.mirror else { return false };
            let trust = route.settings.trust_for(&url).or(route
                .url_of(key)
                .starts_with(&route.key_prefix)
                .then_some(ServerTrust::Origin));
            // A URL that ends with a slash counts only if it may be an index page, and links to other hosts never lead to one. It could
            // otherwise be a service's root URL, which prefixes the keys of all files stored by digest.
            let may_be_page =
                !mirror.preset.about().has_large_files && trust != Some(ServerTrust::Public);
            trust.is_some() && (may_be_page || !key.ends_with('/'))
        })
    }
}

impl Route {
    /// Returns the cache key to purge for this request target. A mirror may store more entries for the same resource, under the returned
    /// key followed by `#` and a suffix.
    pub fn key(&self, host: &str, uri: &Uri) -> String {
        match self.locate(uri, "") {
            MirrorRouting::Cached(located) => located.target.key,
            MirrorRouting::Forwarded | MirrorRouting::Refused(_) => self.target(host, uri).key,
        }
    }

    /// Resolves the target of a `GET` to a resource of the mirror, given the client's `Accept`.
    pub(crate) fn locate(&self, uri: &Uri, accept: &str) -> MirrorRouting {
        let (Some(mirror), Some(OriginAddress::Server { authority, .. })) =
            (&self.settings.mirror, self.settings.origins.first())
        else {
            return MirrorRouting::Forwarded;
        };
        let raw_path = uri.path().strip_prefix(&self.settings.path).unwrap_or_default();
        let origin = Origin { host: authority.as_str(), path: &mirror.origin_path };
        let preset = mirror.preset;
        let target = (raw_path, uri.query());
        let routing = self.locate_by(mirror, target, accept, |path, query| {
            Some(preset.locate(path, query, origin))
        });
        match routing {
            Some(MirrorRouting::Refused(host)) => self
                .locate_by(mirror, target, accept, |path, query| {
                    preset.locate_at_origin(path, query, origin)
                })
                .unwrap_or(MirrorRouting::Refused(host)),
            routing => routing.unwrap_or(MirrorRouting::Forwarded),
        }
    }

    /// Resolves a route-relative path and query to a mirror resource. `parse_place` parses them into an upstream host, path and query.
    /// Returns `None` if `parse_place` rejects them.
    fn locate_by(
        &self,
        mirror: &MirrorSettings,
        (raw_path, raw_query): (&str, Option<&str>),
        accept: &str,
        parse_place: impl Fn(&str, Option<&str>) -> Option<UpstreamLocation>,
    ) -> Option<MirrorRouting> {
        let preset = mirror.preset;
        let is_simple = spelling::is_simple(raw_path);
        let path = if is_simple { raw_path.into() } else { spelling::path(raw_path) };
        let query = raw_query.and_then(spelling::normalize_query);
        let mut place = parse_place(&path, query.as_deref())?;
        if place.host.is_some() {
            self.move_to_origin(preset, &mut place);
            place = self.registry_as_owner(mirror, &place).unwrap_or(place);
        }
        let is_normalized = is_simple && query.as_deref() == raw_query;
        // Decide whether to send the client's spelling of the URL to the origin. All spellings share the cached response, so forward only
        // the spellings that real clients need.
        let mut client_place =
            if is_normalized || query.is_none() && spelling::has_needless_escape(raw_path) {
                None
            } else {
                // Keep the client's spelling only if it resolves to the same host and path. Percent-encoding could hide a part that the
                // preset would rewrite, such as a host.
                parse_place(raw_path, raw_query).filter(|unnormalized| {
                    *unnormalized != place
                        && unnormalized.host == place.host
                        && spelling::path(&unnormalized.path) == place.path
                })
            };
        if let Some(canonical_path) = preset.identity(&place.path).filter(|_| place.host.is_none())
        {
            let is_unambiguous = preset.is_unambiguous(&place.path);
            client_place = is_unambiguous.then(|| client_place.unwrap_or_else(|| place.clone()));
            place.path = canonical_path;
        }
        let resource = preset.classify(&place.path, accept).filter(|resource| {
            (is_simple || spelling::has_no_dot_segments(&place.path))
                && (!resource.is_guessed || place.host.is_none() && self.allows_all_pages(mirror))
        });
        let host = place.host.clone();
        let Some(mut located) =
            resource.and_then(|resource| self.locate_resource(mirror, place, resource))
        else {
            return Some(host.map_or(MirrorRouting::Forwarded, MirrorRouting::Refused));
        };
        if let Some(unnormalized) = client_place.and_then(|unnormalized| {
            self.locate_resource(mirror, unnormalized, located.resource.clone())
        }) {
            located.target.path_and_query = unnormalized.target.path_and_query;
            located.external_url = unnormalized.external_url;
            located.client_spelling = Some(Box::new(ClientSpelling {
                path: unnormalized.place.path,
                key: unnormalized.target.key,
            }));
        }
        located.is_ambiguous = !preset.is_unambiguous(located.upstream_path());
        Some(MirrorRouting::Cached(Box::new(located)))
    }

    /// A request path can name an upstream host explicitly. If the host and path in `place` lie under one of the route's own origins, this
    /// clears the host and makes the path relative to that origin.
    pub(super) fn move_to_origin(&self, preset: &dyn Preset, place: &mut UpstreamLocation) {
        let relative_path =
            place.host.as_ref().filter(|host| has_host_characters(host)).and_then(|host| {
                let scheme = self.scheme_of(&host.parse().ok()?);
                let url = format!("{scheme}://{host}{}{}", preset.base_of_others(), place.path);
                self.relative_to_origin(&url.parse().ok()?).map(str::to_owned)
            });
        if let Some(path) = relative_path {
            place.host = None;
            place.path = path;
        }
    }

    /// Reads an unlisted registry as an owner at the origin, if the origin can have such an owner. An online mirror reads `HOST/NAME` in
    /// that way, so going offline changes no key.
    fn registry_as_owner(
        &self,
        mirror: &MirrorSettings,
        place: &UpstreamLocation,
    ) -> Option<UpstreamLocation> {
        let host = place.host.as_deref().filter(|host| self.settings.is_unlisted_registry(host))?;
        let OriginAddress::Server { authority, .. } = self.settings.origins.first()? else {
            return None;
        };
        let origin = Origin { host: authority.as_str(), path: &mirror.origin_path };
        let path = mirror.preset.path_on(without_default_port(host, "https"), &place.path);
        mirror.preset.locate_at_origin(&path, place.query.as_deref(), origin)
    }

    /// Whether clients may read arbitrary pages under the origin URL. Always true for a route without credentials. A route that has
    /// credentials for the origin allows it only if the configured URL includes a folder.
    fn allows_all_pages(&self, mirror: &MirrorSettings) -> bool {
        let configured_path = mirror.origin_path.trim_end_matches('/');
        self.settings.credentials.is_none()
            || !configured_path.is_empty()
                && mirror.preset.base(configured_path).trim_end_matches('/') == configured_path
    }

    /// Returns a copy of the resource `located` with its path replaced by `path`, and its cache key recomputed.
    pub(crate) fn relocate(
        &self,
        located: &LocatedResource,
        path: String,
    ) -> Option<LocatedResource> {
        let place = UpstreamLocation { path, ..located.place.clone() };
        self.locate_resource(self.settings.mirror.as_ref()?, place, located.resource.clone())
    }

    /// Returns the resource with its path spelled as the service's official clients would send it. Returns `None` if the request already
    /// uses that spelling, or if that spelling could refer to a different file.
    pub(crate) fn with_canonical_spelling(
        &self,
        located: &LocatedResource,
    ) -> Option<LocatedResource> {
        let preset = self.settings.mirror.as_ref()?.preset;
        let path = &located.place.path;
        let usual_path = preset.usual_spelling(path).unwrap_or_else(|| path.clone());
        let should_relocate = !usual_path.eq_ignore_ascii_case(located.upstream_path())
            && preset.is_unambiguous(&usual_path)
            && !located.resource.is_located_by_index;
        should_relocate.then(|| self.relocate(located, usual_path))?
    }

    fn locate_resource(
        &self,
        mirror: &MirrorSettings,
        place: UpstreamLocation,
        resource: Resource,
    ) -> Option<LocatedResource> {
        let query = place.query.as_ref().map_or_default(|query| format!("?{query}"));
        let Some(host) = &place.host else {
            let uri = format!("{}{}{query}", self.settings.path, place.path).parse().ok()?;
            let root = self.root()?;
            let target = self.target("", &uri);
            return Some(LocatedResource {
                resource,
                place,
                target,
                root,
                external_url: None,
                needs_link: false,
                client_spelling: None,
                is_ambiguous: false,
                listing: None,
            });
        };
        let authority: Authority = host.parse().ok().filter(|_| has_host_characters(host))?;
        let scheme = self.scheme_of(&authority);
        let host = without_default_port(host, scheme.as_str());
        let root = format!("{scheme}://{host}{}", mirror.preset.base_of_others());
        let mut key = format!("{root}{}{query}", place.path);
        let url: Uri = key.parse().ok()?;
        self.settings.trust_for(&url)?;
        let is_listed_host = self.settings.is_preset_host(host)
            || self.settings.allowed_scheme(&authority).is_some()
            || self.settings.is_unlisted_registry(host);
        // Require a link from the index for an unlisted host, and for a path on the origin's server outside the origin URL. Clients could
        // otherwise read any path there with the route's credentials.
        let needs_link =
            self.relative_to_origin(&url).is_none() && (!is_listed_host || self.is_origin(&url));
        if resource.is_located_by_index
            || needs_link && mirror.preset.family().index_paths(&place.path).is_empty()
        {
            return None;
        }
        truncate_and_hash(&mut key);
        let path_and_query = url.path_and_query()?.clone();
        let host = host.try_into().ok()?;
        let target = Target { path_and_query, host, key };
        Some(LocatedResource {
            resource,
            place,
            target,
            root,
            external_url: Some(url),
            needs_link,
            client_spelling: None,
            is_ambiguous: false,
            listing: None,
        })
    }

    /// Maps an upstream link or redirect URL to a path and query on this node. Returns `None` if the mirror would not serve the URL.
    pub(crate) fn path_for(&self, url: &Uri) -> Option<String> {
        let preset = self.settings.mirror.as_ref()?.preset;
        let route_path = &self.settings.path;
        let url = &self.with_configured_address(url.clone());
        if let Some(rest) = self.relative_to_origin(url) {
            // Reject a path that starts with two slashes, because clients would read it as a host name.
            return Some(format!("{route_path}{rest}")).filter(|path| !path.starts_with("//"));
        }
        let scheme = url.scheme()?;
        let authority = url.authority()?;
        let rest = url.path_and_query()?.as_str().strip_prefix(preset.base_of_others())?;
        let host = without_default_port(authority.as_str(), scheme.as_str()).to_ascii_lowercase();
        let path = format!("{route_path}{}", preset.path_on(&host, rest));
        let MirrorRouting::Cached(located) = self.locate(&path.parse().ok()?, "") else {
            return None;
        };
        let is_same_server = self.origin_scheme(authority).is_some()
            || located.external_url?.scheme() == Some(scheme);
        is_same_server.then_some(path)
    }

    /// Returns the path and query of `url` relative to an origin's base path, or `None` if `url` is outside all origins. Ignores the
    /// scheme, because a server behind a reverse proxy may put the wrong scheme in its links.
    pub(super) fn relative_to_origin<'a>(&self, url: &'a Uri) -> Option<&'a str> {
        let scheme = url.scheme()?;
        let target = url.path_and_query()?.as_str();
        let url_host = without_default_port(url.authority()?.as_str(), scheme.as_str());
        let matches_host =
            |host: &HeaderValue| host.as_bytes().eq_ignore_ascii_case(url_host.as_bytes());
        let is_fixed_host =
            matches!(&self.settings.host_header, HostHeader::Fixed(host) if matches_host(host));
        let mut origin_bases = self
            .origin_bases
            .iter()
            .filter(|origin_base| is_fixed_host || matches_host(&origin_base.host));
        origin_bases.find_map(|origin_base| target.strip_prefix(origin_base.base.as_str()))
    }

    /// Whether `url` is on one of the route's origin servers, and so may receive credentials.
    pub(crate) fn is_origin(&self, url: &Uri) -> bool {
        self.settings.trust_for(url) == Some(ServerTrust::Origin)
    }

    fn origin_scheme(&self, authority: &Authority) -> Option<Scheme> {
        let matches_origin = |scheme: &Scheme| {
            self.settings.origins.iter().any(|origin| origin.is_at(scheme, authority))
        };
        [Scheme::HTTPS, Scheme::HTTP].into_iter().find(matches_origin)
    }

    /// Chooses the scheme for an upstream host given in a request path. Uses HTTPS unless an origin or `allow_hosts` specifies HTTP.
    fn scheme_of(&self, authority: &Authority) -> Scheme {
        let configured_scheme =
            self.origin_scheme(authority).or_else(|| self.settings.allowed_scheme(authority));
        configured_scheme.unwrap_or(Scheme::HTTPS)
    }
}
