//! [`MirrorSettings`]: the routes of a node, as its settings file would give them.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use straightway_proxy::route::{AgeLimit, HostHeader, MinAge, NoProxy, RouteSettings, RouteTls};
use straightway_proxy::route_tls;

use crate::scenario::setting::Setting;
use crate::world::catalog::Repository;
use crate::world::packages::{LockKind, SECOND_CRATE_MS};
use crate::world::releases::TEAM;
use crate::world::service::{NPM_PATH, PYTHON_PATH, ROUTE_LOGIN, SPARE_PATH};

/// The host by which clients know every member.
pub(crate) const NODE_HOST: &str = "node.test";
/// The host of the open route for images. The other open routes have [`OPEN_PATH`] before their usual one.
pub(crate) const OPEN_HOST: &str = "open.test";
pub(crate) const OPEN_PATH: &str = "/open";
/// How long a mirror uses a name without asking the service.
pub(crate) const NAME_LIFETIME: Duration = Duration::from_secs(4);

#[derive(Debug, Clone)]
pub(crate) struct MirrorSettings {
    pub(crate) service_url: String,
    pub(crate) is_offline: bool,
    /// The settings that differ from the usual ones.
    pub(crate) edits: BTreeSet<Setting>,
}

impl MirrorSettings {
    pub(super) fn routes(&self) -> Vec<RouteSettings> {
        if self.edits.contains(&Setting::NoRoute) {
            return Vec::new();
        }
        let python = self.edits.contains(&Setting::PythonMirror).then_some("pypi");
        let mut kinds: Vec<_> =
            ["huggingface", "docker", "npm"].into_iter().chain(python).collect();
        if self.edits.contains(&Setting::LockMirrors) {
            kinds.extend(LockKind::ALL.map(LockKind::preset));
        }
        let mut routes = Vec::new();
        for kind in kinds {
            // It comes first, because the keys of an origin are attributed to its first mirror.
            if self.edits.contains(&Setting::OpenRoutes) || self.is_private(kind) {
                routes.push(self.open_route(kind, routes.len() + 1));
            }
            routes.push(self.route(kind));
        }
        routes
    }

    fn is_private(&self, kind: &str) -> bool {
        self.edits.contains(&Setting::PrivateLockMirrors)
            && LockKind::ALL.map(LockKind::preset).contains(&kind)
    }

    /// The program finds the position of the `stricter` mirror by comparing the readers of the routes.
    fn open_route(&self, kind: &str, stricter: usize) -> RouteSettings {
        let mut route = Self { edits: BTreeSet::new(), ..self.clone() }.route(kind);
        if kind == "docker" {
            route.host = Some(OPEN_HOST.parse().expect("a host"));
        } else {
            route.path.insert_str(0, OPEN_PATH);
        }
        route.stricter_mirrors.push(stricter);
        route
    }

    fn route(&self, kind: &str) -> RouteSettings {
        let preset = straightway_mirrors::find_preset(kind).expect("a preset");
        let path = match kind {
            "npm" => NPM_PATH.to_owned(),
            "pypi" => format!("{PYTHON_PATH}/simple/"),
            "huggingface" | "docker" => String::new(),
            _ => format!("/{kind}/"),
        };
        let mut origins = vec![format!("{}{path}", self.service_url)];
        if self.edits.contains(&Setting::FurtherOrigin) {
            origins.push(format!("{}{SPARE_PATH}{path}", self.service_url));
        }
        let origins = origins.iter().map(|url| url.parse().expect("an origin")).collect();
        let mut route = RouteSettings::for_mirror(preset, origins).expect("a mirror");
        route.offline = self.is_offline;
        route.policy.default_lifetime = Some(NAME_LIFETIME);
        route.policy.not_found_lifetime = None;
        for setting in &self.edits {
            match setting {
                Setting::DenyLocked(version) if version.0.preset() == kind => {
                    deny(&mut route, &version.name());
                }
                Setting::DenyImage(number) if kind == "docker" => {
                    deny(&mut route, &Repository::Image.version(*number).name());
                }
                Setting::MinAgeOfCrates if kind == "crates" => {
                    let limit = AgeLimit::Since(SECOND_CRATE_MS - 1000);
                    let min_age = MinAge { limit, text: "2001-12-31".to_owned() };
                    let mirror = route.mirror.as_mut().expect("a mirror");
                    mirror.rules.get_or_insert_default().min_age = Some(min_age);
                }
                Setting::PrivateLockMirrors if self.is_private(kind) => {
                    route.credentials = Some(HeaderValue::from_static(ROUTE_LOGIN));
                }
                Setting::NotFoundTtl => route.policy.not_found_lifetime = Some(NAME_LIFETIME),
                // The patterns of the other settings are no names of those kinds.
                Setting::LockMirrors
                | Setting::FurtherOrigin
                | Setting::DenyLocked(_)
                | Setting::DenyImage(_)
                | Setting::MinAgeOfCrates
                | Setting::PrivateLockMirrors => {}
                _ => self.edit(&mut route, kind, *setting),
            }
        }
        route
    }

    /// The service speaks plain HTTP, but these settings count for a route's keys all the same. They always have a `ca_file`, because the
    /// system may have no certificates.
    fn tls(&self) -> RouteTls {
        let chain =
            [CertificateDer::from_pem_slice(include_bytes!("tls-cert.pem"))
                .expect("a certificate")];
        let key = PrivateKeyDer::from_pem_slice(include_bytes!("tls-key.pem")).expect("a key");
        let identity = self.edits.contains(&Setting::ClientCert).then(|| (chain.to_vec(), key));
        let name = self
            .edits
            .contains(&Setting::TlsName)
            .then(|| "service.test".try_into().expect("a name"));
        route_tls(&chain, identity, name).expect("TLS settings")
    }

    fn edit(&self, route: &mut RouteSettings, kind: &str, setting: Setting) {
        let team =
            format!("{TEAM}{}*", if matches!(kind, "npm" | "pypi" | "crates") { '-' } else { '/' });
        let [all, others, reserved] = ["*", "other*", team.as_str()]
            .map(|text| vec![route.name_pattern(text).expect("a pattern")]);
        let versions = ["left-pad@1.1.0", "left-pad@1.2.0", "acme-ui@1.0.0"];
        let versions = versions.iter().flat_map(|text| route.version_pattern(text)).collect();
        let field = (HeaderName::from_static("x-site"), HeaderValue::from_static("office"));
        let mirror = route.mirror.as_mut().expect("a mirror");
        match setting {
            Setting::Host => route.host = Some(NODE_HOST.parse().expect("a host")),
            // Clients of a registry know only one path.
            Setting::Path if kind != "docker" => route.path.insert_str(0, "/moved"),
            Setting::NextOrigin => route.next_origin.after_not_found = true,
            Setting::AllowHosts => {
                route.allow_hosts.push(self.service_url.parse().expect("a host"));
            }
            Setting::Ttl => route.policy.default_lifetime = Some(NAME_LIFETIME / 2),
            Setting::ServeStale => route.policy.stale_if_error = Duration::ZERO,
            Setting::StaleWhileRevalidate => {
                route.policy.stale_while_revalidate = NAME_LIFETIME / 2;
            }
            Setting::HostHeader => {
                let host = self.service_url.trim_start_matches("http://");
                route.host_header = HostHeader::Fixed(host.parse().expect("a host"));
            }
            Setting::AllowAll => mirror.rules.get_or_insert_default().allow = Some(all),
            Setting::AllowOthers => mirror.rules.get_or_insert_default().allow = Some(others),
            Setting::DenyOthers => mirror.rules.get_or_insert_default().deny = others,
            Setting::DenyAll => mirror.rules.get_or_insert_default().deny = all,
            Setting::DenyVersions if kind == "npm" => {
                mirror.rules.get_or_insert_default().deny = versions;
            }
            Setting::MinAge if kind == "npm" => {
                let min_age = MinAge { limit: AgeLimit::Since(0), text: "1970-01-01".to_owned() };
                mirror.rules.get_or_insert_default().min_age = Some(min_age);
            }
            Setting::OwnNames => mirror.rules.get_or_insert_default().own = reserved,
            Setting::Retention => {
                mirror.retention.keep_last = Some(2);
                mirror.retention.add_kept_tags("v*").expect("a pattern");
            }
            Setting::AllowClients => {
                route.allow_clients = Some(vec!["127.0.0.0/8".parse().expect("a network")]);
            }
            Setting::CredentialsFile => {
                route.credentials = Some(HeaderValue::from_static(ROUTE_LOGIN));
            }
            Setting::CaFile | Setting::ClientCert | Setting::TlsName => {
                route.tls = Some(Arc::new(self.tls()));
            }
            Setting::Proxy => {
                route.proxy = Some(Arc::new(self.service_url.parse().expect("a proxy")));
                route.no_proxy = Some(vec![NoProxy::All]);
            }
            Setting::RequestHeaders => route.request_headers.set.push(field),
            Setting::ResponseHeaders => route.response_headers.set.push(field),
            Setting::RewriteLocation => route.rewrite_location = false,
            Setting::MaxObject => route.max_object = Some(1 << 10),
            Setting::FillConnections => route.fill_connections = Some(1),
            Setting::FetchAhead => mirror.fetch_ahead = false,
            Setting::XetFrom if kind == "huggingface" => mirror.xet_from = Some(1 << 20),
            Setting::Timeouts => {
                route.connect_timeout *= 2;
                route.response_timeout /= 2;
                route.stall_timeout /= 2;
            }
            Setting::Offline => route.offline = !self.is_offline,
            Setting::Path
            | Setting::XetFrom
            | Setting::DenyVersions
            | Setting::DenyLocked(_)
            | Setting::DenyImage(_)
            | Setting::MinAgeOfCrates
            | Setting::PrivateLockMirrors
            | Setting::MinAge
            | Setting::FurtherOrigin
            | Setting::NotFoundTtl
            | Setting::NoRoute
            | Setting::OpenRoutes
            | Setting::PythonMirror
            | Setting::LockMirrors => {}
        }
    }
}

fn deny(route: &mut RouteSettings, version: &str) {
    let rule = route.version_pattern(version).expect("a pattern");
    route.mirror.as_mut().expect("a mirror").rules.get_or_insert_default().deny.push(rule);
}
