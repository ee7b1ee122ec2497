//! Suggests configuration changes that would turn a request into a cache hit.
use serde::Serialize;
use straightway_proxy::explain::RequestPrediction;
use straightway_proxy::route::{FieldChanges, OriginAddress};
use straightway_proxy::{Reason, Route};

const MIB: u64 = 1 << 20;
/// The recommended cache size, as a multiple of the object's size. The factor leaves room for other objects.
const CACHE_SIZE_FACTOR: u64 = 4;
const SHARING_WARNING: &str = "All clients then get the same response, also one that was fetched with a cookie or an API key, so do this only for \
                       paths that are the same for all users.";
/// A warning that a suggested path pattern may match too much. For example, `/a*` also matches `/account`, which may have personal content.
const WILDCARD_WARNING: &str =
    " Check what else its path takes: the star stands for any text without a slash.";
/// The suggested setting that gives responses a freshness lifetime. `CDN-Cache-Control` overrides `Cache-Control` and `Expires` only for
/// the node, not for its clients.
const LIFETIME_SETTING: &str = "cdn-cache-control = \"max-age=600\"";

/// The changes by which an operator can turn a request into a hit.
#[derive(Debug, Default, Serialize)]
pub(super) struct Advice {
    #[serde(rename = "advice")]
    pub(super) sentences: Vec<String>,
    /// The suggested flags for `straightway serve`.
    pub(super) flags: Option<String>,
    /// The suggested line for the route's `[[route]]` table.
    pub(super) setting: Option<String>,
    /// A suggested `[[route]]` table, if the configuration file has no table for the route yet.
    pub(super) table: Option<String>,
}

/// Builds the advice from `finding`, the diagnosis of how the cache treats a request. `path` is the path that the client requested.
pub(super) fn build(finding: &RequestPrediction, route: &Route, path: &str) -> Advice {
    let mut advisor = Advisor { finding, route, path, advice: Advice::default() };
    if finding.is_evicted() {
        advisor.add_sentence(
            "Enlarge the cache with --size, or protect the file with straightway warm --keep."
                .to_owned(),
        );
    } else if let Some(reason) = finding.reason {
        // If the reason is only that nothing fresh is stored, advise on why the last response was not stored. The operator is most likely
        // asking about that request.
        let last_response =
            finding.last.as_ref().filter(|last_response| !last_response.is_outdated);
        let is_ordinary_miss = matches!(reason, Reason::NotYetStored | Reason::Expired);
        advisor.advise(
            last_response
                .filter(|_| is_ordinary_miss)
                .map_or(reason, |last_response| last_response.reason),
        );
    }
    if let Some(owner) = finding.owner.as_ref().filter(|owner| !owner.has_answered)
        && finding.stored.is_none()
    {
        advisor.add_sentence(format!("Run explain on the member {}.", owner.name));
    }
    advisor.advice
}

struct Advisor<'a> {
    finding: &'a RequestPrediction,
    route: &'a Route,
    path: &'a str,
    advice: Advice,
}

impl Advisor<'_> {
    fn advise(&mut self, reason: Reason) {
        match reason {
            Reason::NoLifetime
            | Reason::NoCache
            | Reason::StaleOnArrival
            | Reason::NoStore
            | Reason::Status => self.advise_on_lifetime(reason),
            Reason::TooLarge => self.advise_on_size(),
            Reason::Credentials => self.advise_on_credentials(),
            Reason::NewVariant => {
                let names = self.finding.varies_by.join(", ");
                self.add_sentence(format!("Responses vary by {names}. Give the client's values with -H to see what it gets."));
            }
            Reason::VaryAll => {
                self.suggest_setting("response_headers = { vary = false }");
                self.add_sentence(SHARING_WARNING);
            }
            Reason::RequestNoStore | Reason::RequestNoCache => {
                self.add_sentence("Leave Cache-Control out of the request. A route ignores it only if its files never change:");
                self.suggest_setting("immutable = true");
            }
            Reason::CacheOff => self.suggest_setting("cache = true"),
            Reason::PassedOn => {
                self.add_sentence("No key of a mirror changes that, because such paths are mostly logins, searches and uploads.");
                if let Some(table) = self.route.narrow_route_toml(self.path) {
                    self.add_sentence("If this one is the same for all users, a plain route can cache it. Put this table above all others in \
                              straightway.toml, and run straightway reload.");
                    self.advice.table = Some(table + "ttl = \"10m\"\n");
                }
            }
            Reason::OriginError if self.route.settings.offline => {
                if self.route.settings.mirror.is_some() {
                    self.add_sentence("Bring it here from a node that has a network, with straightway export and import.");
                }
                self.add_sentence("To let the node ask its origins, remove --offline, STRAIGHTWAY_OFFLINE, or offline in straightway.toml.");
            }
            Reason::OriginError if self.finding.error.is_some() => {}
            Reason::Expired if self.finding.follows_soft_purge() => {
                self.add_sentence("The next request makes it fresh again.");
            }
            Reason::Expired if self.route.settings.mirror.is_some() => self.add_sentence(
                "That is usual for what may change. The mirror's ttl says for how long it is used, unless the origin names a lifetime.",
            ),
            other => self.add_sentence(general_advice(other)),
        }
    }

    fn advise_on_lifetime(&mut self, reason: Reason) {
        let last_response =
            self.finding.last.as_ref().filter(|last_response| last_response.reason == reason);
        let status = last_response.and_then(|last_response| last_response.status);
        let status = status.or(self.finding.stored.as_ref().map(|stored| stored.status));
        let is_mirror = self.route.settings.mirror.is_some();
        let is_folder = matches!(self.route.settings.origins[..], [OriginAddress::Folder(_)]);
        match (reason, status.unwrap_or(200)) {
            (Reason::NoLifetime, 404 | 410) => self.suggest_setting("not_found_ttl = \"1m\""),
            (Reason::StaleOnArrival, 404 | 410) if is_mirror => {
                self.suggest_setting("not_found_ttl = \"1m\"");
            }
            (_, 400..) => self.add_sentence("No setting gives such an error a lifetime."),
            (Reason::StaleOnArrival, _) if is_mirror => self.suggest_setting("ttl = \"1m\""),
            (Reason::NoStore, _) if is_mirror => {
                self.add_sentence("Leave cache-control out of the mirror's response_headers.");
            }
            _ if is_mirror => self.add_sentence("No setting makes a mirror store this status."),
            (Reason::NoLifetime, _) if is_folder => {
                self.add_sentence("Each request looks whether the file has changed. If it may be served for a while without that:");
                self.suggest_setting("ttl = \"10m\"");
            }
            (Reason::NoLifetime, _) => {
                self.add_sentence("Have the origin send Cache-Control: max-age=600, or choose a lifetime yourself:");
                self.suggest_setting("ttl = \"10m\"");
                self.add_sentence(SHARING_WARNING);
            }
            _ => {
                let age = if reason == Reason::StaleOnArrival { ", age = false" } else { "" };
                self.add_sentence("Have the origin send Cache-Control: max-age=600, or overrule it, also where it says private:");
                self.suggest_setting(&format!("response_headers = {{ {LIFETIME_SETTING}{age} }}"));
                self.add_sentence(SHARING_WARNING);
            }
        }
    }

    fn advise_on_size(&mut self) {
        let RequestPrediction { max_object, largest_possible, ref last, .. } = *self.finding;
        let len = last.as_ref().and_then(|last| last.len);
        if len.is_some_and(|len| len <= max_object) {
            return self.add_sentence("A body that ends only with its connection is stored up to 1 MiB. No setting changes that, so have the origin \
                             send Content-Length or chunks.");
        }
        // Treat a length of `max_object + 1` as unknown. A body without a stated length is only known to have exceeded the limit.
        let len = len.filter(|len| *len > max_object + 1);
        let suggested_limit = len.unwrap_or(
            (max_object * CACHE_SIZE_FACTOR).max(MIB).min(largest_possible).max(max_object + 1),
        );
        let has_route_limit = self.route.settings.max_object.is_some();
        if suggested_limit > largest_possible {
            let size = size_text(suggested_limit.saturating_mul(CACHE_SIZE_FACTOR));
            let limit = size_text(suggested_limit);
            let flags = format!("--size {size} --max-object {limit}");
            self.add_sentence(format!("The cache is too small for it. Restart the node with {flags}, which keeps the stored objects."));
            self.advice.flags = Some(flags);
        } else if !has_route_limit {
            let flags = format!("--max-object {}", size_text(suggested_limit));
            self.add_sentence(format!(
                "Restart the node with {flags}, or raise the limit of this route alone:"
            ));
            self.advice.flags = Some(flags);
        }
        if has_route_limit || suggested_limit <= largest_possible {
            self.suggest_setting(&format!("max_object = \"{}\"", size_text(suggested_limit)));
        }
    }

    fn advise_on_credentials(&mut self) {
        self.add_sentence("If the response is the same for all users, have the origin send Cache-Control: public, max-age=600.");
        let names = self.finding.last.iter().flat_map(|last| &last.credentials);
        let is_bare_key =
            |name: &&String| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let removal_entries: Vec<_> =
            names.filter(is_bare_key).map(|name| format!("{name} = false")).collect();
        if !removal_entries.is_empty() {
            self.add_sentence("If the origin does not need the credentials, keep them from it:");
            self.suggest_setting(&format!(
                "request_headers = {{ {} }}",
                removal_entries.join(", ")
            ));
        }
    }

    /// Suggests adding the line `setting` to the route's `[[route]]` table.
    fn suggest_setting(&mut self, setting: &str) {
        self.add_sentence(format!(
            "Set {setting} in the [[route]] in straightway.toml, and run straightway reload."
        ));
        let settings = &self.route.settings;
        for (key, changes) in [
            ("request_headers", &settings.request_headers),
            ("response_headers", &settings.response_headers),
        ] {
            if setting.starts_with(key) && *changes != FieldChanges::default() {
                self.add_sentence(format!("The route has {key} already, so add to its entries."));
            }
        }
        let (table, flag) = match self.route.mirror_route_toml() {
            Some(table) => (Some(table), "--mirror"),
            None => (self.route.narrow_route_toml(self.path), "--origin"),
        };
        match table {
            _ if !self.route.may_come_from_flags() => {}
            Some(table) => {
                let wildcard_warning = if flag == "--origin" { WILDCARD_WARNING } else { "" };
                self.add_sentence(format!("If the route comes from {flag}, put this table into that file.{wildcard_warning}"));
                self.advice.table = Some(format!("{table}{setting}\n"));
            }
            None => self.add_sentence(format!(
                "If the route comes from {flag}, first write a [[route]] with the same origin, and a path that fits this one."
            )),
        }
        self.advice.setting = Some(setting.to_owned());
    }

    /// Adds a sentence to the advice. If the previous one ends with a colon, the new one continues it.
    fn add_sentence(&mut self, sentence: impl Into<String>) {
        let sentence = sentence.into();
        match self.advice.sentences.last_mut().filter(|last| last.ends_with(':')) {
            Some(last) => *last = format!("{last} {}", sentence.replacen("Set ", "set ", 1)),
            None => self.advice.sentences.push(sentence),
        }
    }
}

/// Returns general advice for a cause of cache misses that no single setting can fix.
fn general_advice(reason: Reason) -> &'static str {
    match reason {
        Reason::NotYetStored => {
            "Request it with GET. If the request after that is not a hit, explain says why."
        }
        Reason::MissingSlice => "They are stored when a client asks for them.",
        Reason::Expired => {
            "That is usual. With stale_while_revalidate in the [[route]], clients do not wait for the origin meanwhile."
        }
        Reason::Private => {
            "No setting should change that, because other users would get this user's response."
        }
        Reason::Range => {
            "Request the whole file once. Slices need a strong ETag, and a request whose signature does not cover the range."
        }
        Reason::Unverified => "It is stored once the origin's index answers again.",
        Reason::OtherMember => {
            "That is usual. A member makes a copy of its own if a response is small or hot."
        }
        Reason::NoRoom => {
            "It is stored once those are idle. straightway warm stores it in their place, and a larger --size holds both."
        }
        Reason::Denied => {
            "Change allow or deny in the mirror's [[route]] in straightway.toml, and run straightway reload."
        }
        Reason::Superseded => "The next response can be stored.",
        Reason::CannotStore => {
            "See straightway stat and the log for a full cache, a failing disk, or a response with too many headers or tags."
        }
        Reason::OriginError => "See straightway stat and the log for the state of the origin.",
        _ => "No setting changes that.",
    }
}

/// Formats a size in the syntax of command-line flags, rounded up.
fn size_text(bytes: u64) -> String {
    match bytes.div_ceil(MIB) {
        mebibytes @ ..10_240 => format!("{mebibytes}MiB"),
        mebibytes => format!("{}GiB", mebibytes.div_ceil(1024)),
    }
}
