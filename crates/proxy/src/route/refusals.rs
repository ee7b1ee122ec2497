//! Applies a mirror's [`NameRules`] to every repository that a request could refer to.
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Method, Uri};
use straightway_mirrors::package::{PackageSearch, UploadReader};
use straightway_mirrors::{Digest, Origin, PackageKind, Preset, StorageForm, UpstreamLocation};

use super::aliases::normalize_host;
use super::deny_list::DenyList;
use super::judge::{PackageRules, Release};
use super::name_pattern::NamePattern;
use super::name_rules::NameRules;
use super::place_rules::possible_names;
use super::settings::{MirrorSettings, OriginAddress, RouteSettings};
use super::{MirrorRouting, Route, reading, spelling};

/// The repository to which the service has redirected the requested one.
pub(crate) const PRESENT_NAME_HEADER: HeaderName =
    HeaderName::from_static("straightway-repository");

/// What the denials say of the version that a floating path has brought. Each message is for the client.
#[derive(Debug)]
pub(crate) enum FloatingVerdict {
    Allowed,
    Denied(String),
    /// Some version is denied, and the response does not say which one it has.
    Unknown(String),
}

impl RouteSettings {
    /// Parses a repository pattern from the setting `allow` or `own_names`.
    ///
    /// # Errors
    /// Returns a user-facing message if the pattern is invalid or the route is not a mirror.
    #[doc(hidden)]
    pub fn name_pattern(&self, input: &str) -> Result<NamePattern, String> {
        let (preset, origin) = self.preset_and_origin()?;
        NamePattern::new(preset, origin, input)
    }

    /// Like [`Self::name_pattern`], for `deny` and `except`, where a package may have a version.
    #[doc(hidden)]
    pub fn version_pattern(&self, input: &str) -> Result<NamePattern, String> {
        let (preset, origin) = self.preset_and_origin()?;
        NamePattern::with_version(preset, origin, input)
    }

    /// Parses the text of a `deny_file`. An error has the number of the line.
    #[doc(hidden)]
    pub fn deny_list(&self, text: &str) -> Result<DenyList, (usize, String)> {
        let (preset, origin) = self.preset_and_origin().map_err(|message| (1, message))?;
        DenyList::parse(preset, origin, text)
    }

    fn preset_and_origin(&self) -> Result<(&'static dyn Preset, Origin<'_>), String> {
        let both =
            self.mirror.as_ref().and_then(|mirror| Some((mirror.preset, origin_of(self, mirror)?)));
        both.ok_or_else(|| "the route is no mirror; leave this out".to_owned())
    }
}

impl Route {
    /// Returns an error message if the `allow` or `deny` rules refuse `target`. A mirror's path can normally name another upstream host.
    /// Set `is_forwarded` if the path goes to the origin unchanged, so that no host is parsed from it.
    pub(crate) fn refusal(&self, target: &PathAndQuery, is_forwarded: bool) -> Option<String> {
        let mirror = self.settings.mirror.as_ref()?;
        let rules = mirror.rules.as_ref()?;
        let places = self.possible_places(target, is_forwarded);
        places.iter().find_map(|place| rules.refusal(mirror.preset, place))
    }

    /// Returns the message with which `deny` or `deny_file` refuses this version of a repository at the route's origin.
    pub fn denial(&self, repository: &str, version: Option<&str>) -> Option<String> {
        let verdict =
            self.rules_of(repository)?.judge(Release { version, ..Release::default() }, 0);
        Some(verdict.err()?.message)
    }

    pub(crate) fn rules_of<'a>(&'a self, repository: &'a str) -> Option<PackageRules<'a>> {
        let mirror = self.settings.mirror.as_ref()?;
        Some(mirror.rules.as_ref()?.of_package(mirror.preset, repository, true))
    }

    /// Says where the rules have turned out not to work with the service, and what the operator can do.
    #[doc(hidden)]
    pub fn gaps_of_rules(&self) -> Vec<String> {
        self.rule_gaps.messages(self.name())
    }

    pub(crate) fn rules(&self) -> Option<&NameRules> {
        self.settings.mirror.as_ref()?.rules.as_ref()
    }

    /// Whether the route has `deny` or `deny_file`.
    pub(crate) fn has_denials(&self) -> bool {
        self.rules().is_some_and(|rules| rules.deny_list.is_some() || !rules.deny.is_empty())
    }

    /// Whether the route may have to take versions off its pages, or refuse them by their dates.
    pub(crate) fn filters_versions(&self) -> bool {
        self.settings.mirror.as_ref().is_some_and(|mirror| {
            mirror.rules.as_ref().is_some_and(|rules| rules.min_age.is_some() || self.has_denials())
                && mirror.preset.family().release_rules().is_some()
        })
    }

    /// Returns an error message if the read of `target`, which would go to the service unchanged, could bring a refused version.
    pub(crate) fn refusal_of_unjudged(&self, target: &PathAndQuery) -> Option<String> {
        if !self.filters_versions() {
            return None;
        }
        let (preset, rules) = self.preset().zip(self.rules())?;
        let path = spelling::path(target.path().strip_prefix(&self.settings.path)?);
        // npm reads a document again before it changes it, and must get all versions.
        let is_document = preset
            .classify(&path, "")
            .is_some_and(|it| matches!(it.form, StorageForm::Document(_)));
        let is_harmless = is_document || !preset.family().release_rules()?.may_bring_file(&path);
        let place = UpstreamLocation { host: None, path: path.to_string(), query: None };
        let is_judged = rules.min_age.is_none()
            && preset.subject(&place).is_some_and(|it| it.version.is_some());
        if (is_harmless || is_judged) && spelling::has_no_dot_segments(&path) {
            return None;
        }
        let mut places = [false, true]
            .into_iter()
            .flat_map(|is_forwarded| self.possible_places(target, is_forwarded));
        places.find_map(|place| rules.refusal_of_unknown_version(preset, &place))
    }

    /// Judges the version that a response with `headers` brings for `target`, if that [floats](Preset::is_floating). `digest` is that of
    /// the body, if the caller has computed it.
    pub(crate) fn judge_floating(
        &self,
        target: &PathAndQuery,
        headers: &HeaderMap,
        digest: Option<&Digest>,
    ) -> FloatingVerdict {
        if !self.has_denials() {
            return FloatingVerdict::Allowed;
        }
        let judge_place = |place: UpstreamLocation| {
            let (preset, rules) = self.preset().zip(self.rules())?;
            if !preset.is_floating(&place.path) {
                return None;
            }
            let digest = preset.promised_digest(headers).or_else(|| digest.cloned());
            let lasting_path = digest.and_then(|digest| preset.lasting_path(&place.path, &digest));
            let Some(path) = lasting_path.or_else(|| preset.versioned_path(&place.path, headers))
            else {
                return rules
                    .refusal_of_unknown_version(preset, &place)
                    .map(FloatingVerdict::Unknown);
            };
            let exact = UpstreamLocation { path, ..place };
            let under_present_name = || {
                let name = headers.get(PRESENT_NAME_HEADER)?.to_str().ok()?;
                self.denial(name, preset.subject(&exact)?.version.as_deref())
            };
            rules
                .deny_rule_error(preset, &exact)
                .or_else(under_present_name)
                .map(FloatingVerdict::Denied)
        };
        let mut places = self.possible_places(target, false).into_iter();
        places.find_map(judge_place).unwrap_or(FloatingVerdict::Allowed)
    }

    /// Whether the route has the setting `own_names`.
    pub fn has_own_names(&self) -> bool {
        self.rules().is_some_and(|rules| !rules.own.is_empty())
    }

    /// Whether `own_names` covers this model, image or package, in any case.
    pub fn reserves(&self, repository: &str) -> bool {
        self.settings.mirror.as_ref().is_some_and(|mirror| {
            mirror.rules.as_ref().is_some_and(|rules| rules.reserves(mirror.preset, repository))
        })
    }

    /// Whether a request may publish or change a model, image or package. A Python index reads the name from the body.
    pub(crate) fn is_upload(&self, method: &Method, path: &str) -> bool {
        let path = path.strip_prefix(&self.settings.path).unwrap_or(path);
        !method.is_safe()
            && self.preset().is_some_and(|preset| {
                let place = UpstreamLocation { host: None, path: path.to_owned(), query: None };
                let uploads = preset.family().package().and_then(PackageKind::uploads);
                uploads.is_some_and(UploadReader::takes_forms) || preset.subject(&place).is_some()
            })
    }

    /// Classifies a request that searches for packages.
    pub fn search_in(&self, request: &Parts) -> Option<Box<dyn PackageSearch>> {
        let query = request.uri.query()?;
        let path = request.uri.path().strip_prefix(&self.settings.path)?;
        let uploads = self.family()?.uploads()?;
        if request.method == Method::GET { uploads.search_at(path, query) } else { None }
    }

    /// Returns every repository that the node or the service could take `target` to refer to.
    pub(crate) fn repositories_in(&self, method: &Method, target: &PathAndQuery) -> Vec<String> {
        let Some(preset) = self.preset() else { return Vec::new() };
        let mut repositories = Vec::new();
        let mut places = self.possible_places(target, false);
        // containerd names another registry in the query, and a read of a cached place goes to that registry alone.
        let is_elsewhere = method.is_safe()
            && target.query().is_some()
            && matches!(self.locate(&target.clone().into(), ""), MirrorRouting::Cached(located) if located.place.host.is_some());
        if !is_elsewhere {
            places.extend(self.possible_places(target, true));
        }
        for mut place in places {
            // The hub redirects requests for small files to this folder.
            if let Some(path) = place.path.strip_prefix("api/resolve-cache/") {
                place.path = path.to_owned();
            }
            repositories.extend(possible_names(preset, &place));
        }
        repositories.sort_unstable();
        repositories.dedup();
        repositories
    }

    fn possible_places(&self, target: &PathAndQuery, is_forwarded: bool) -> Vec<UpstreamLocation> {
        let Some(mirror) = self.settings.mirror.as_ref() else { return Vec::new() };
        let origin = origin_of(&self.settings, mirror).filter(|_| !is_forwarded);
        // Keep only the `ns` parameter, because no other parameter affects which repository is meant.
        let query = target.query().and_then(spelling::normalize_query);
        let query = query.as_deref().and_then(|parameters| {
            parameters.split('&').find(|parameter| parameter.starts_with("ns="))
        });
        let relative_path =
            target.path().strip_prefix(&self.settings.path).unwrap_or(target.path());
        let place_of = |path: String| {
            let mut place = match origin {
                Some(origin) => mirror.preset.locate(&path, query, origin),
                None => UpstreamLocation { host: None, path, query: None },
            };
            if let Some(host) = &mut place.host {
                if let Ok(url) = format!("https://{host}/").parse() {
                    *host = normalize_host(&url);
                }
                self.move_to_origin(mirror.preset, &mut place);
            }
            if let Some(host) = &mut place.host {
                host.truncate(host.strip_suffix(":80").unwrap_or(host).len());
            }
            place
        };
        possible_paths(mirror.preset, relative_path).into_iter().map(place_of).collect()
    }

    /// Whether the redirect target `url` may be in a repository that `own_names` reserves.
    pub(crate) fn is_reserved_target(&self, url: &Uri) -> bool {
        self.preset().filter(|_| self.has_own_names()).is_some_and(|preset| {
            let places = self.places_of_target(preset, url);
            places.flat_map(|place| possible_names(preset, &place)).any(|name| self.reserves(&name))
        })
    }

    /// Returns the message with which `deny` or `deny_file` refuses the redirect target `url`. The `allow` list is not checked, because a
    /// renamed repository redirects to its new name, and `allow` may have only the old name.
    pub(crate) fn denial_of_target(&self, url: &Uri) -> Option<String> {
        let mirror = self.settings.mirror.as_ref()?;
        let rules = mirror.rules.as_ref()?;
        self.places_of_target(mirror.preset, url)
            .find_map(|place| rules.deny_rule_error(mirror.preset, &place))
    }

    /// Returns the repository at the route's origin to which the redirect target `url` belongs.
    pub(crate) fn repository_of_target(&self, url: &Uri) -> Option<String> {
        let preset = self.preset()?;
        self.places_of_target(preset, url)
            .find_map(|place| Some(preset.subject(&place)?.repository))
    }

    fn places_of_target(
        &self,
        preset: &dyn Preset,
        url: &Uri,
    ) -> impl Iterator<Item = UpstreamLocation> {
        let path = self.relative_to_origin(url).and_then(|target| target.split('?').next());
        let paths = path.map_or_default(|path| possible_paths(preset, path));
        paths.into_iter().map(|path| UpstreamLocation { host: None, path, query: None })
    }
}

fn origin_of<'a>(route: &'a RouteSettings, mirror: &'a MirrorSettings) -> Option<Origin<'a>> {
    let OriginAddress::Server { authority, .. } = route.origins.first()? else { return None };
    Some(Origin { host: authority.as_str(), path: &mirror.origin_path })
}

/// Returns the normalized paths that a server could resolve the route-relative path `relative_path` to.
fn possible_paths(preset: &dyn Preset, relative_path: &str) -> Vec<String> {
    let mut paths = if spelling::is_simple(relative_path)
        && !relative_path.contains("//")
        && !relative_path.starts_with('/')
    {
        vec![relative_path.to_owned()]
    } else {
        let absolute_path = format!("/{relative_path}");
        let resolved = reading::all(&absolute_path).map(|resolved| resolved.path);
        resolved
            .map(|path| spelling::path(&String::from_utf8_lossy(&path[1..])).into_owned())
            .collect()
    };
    if preset.ignores_case() {
        for path in &mut paths {
            path.make_ascii_lowercase();
        }
    }
    paths.dedup();
    paths
}
