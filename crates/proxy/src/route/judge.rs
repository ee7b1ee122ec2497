//! [`PackageRules::judge`]: the one decision whether a mirror serves a name, a version and a date, for pages and files alike.
use std::collections::BTreeMap;

use jiff::Timestamp;
use straightway_mirrors::Preset;
use straightway_mirrors::ReleaseDate;

use super::name_pattern::Candidate;
use super::name_rules::{AgeLimit, NameRules, sanitize_name};

/// What is judged of a package.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Release<'a> {
    /// `None` for what belongs to no version, such as the package's page.
    pub(crate) version: Option<&'a str>,
    /// `None` if the age does not count, as for a kept, imported or own version.
    pub(crate) date: Option<ReleaseDate>,
    /// See [`ReleaseTable::binaries_of`](straightway_mirrors::ReleaseTable::binaries_of).
    pub(crate) binaries: &'a [String],
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) message: String,
    pub(crate) end: RefusalEnd,
}

/// What ends a refusal, besides other rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalEnd {
    Never,
    /// A time in Unix milliseconds.
    At(u64),
    /// Learning the date may.
    Date,
}

/// The rules that concern one repository. Each map is by a version's key, and `None` stands for all versions.
pub(crate) struct PackageRules<'a> {
    all: &'a NameRules,
    preset: &'a dyn Preset,
    name: &'a str,
    denied: BTreeMap<Option<&'a str>, &'a str>,
    listed: BTreeMap<Option<String>, String>,
    excepted: Vec<Option<&'a str>>,
}

impl NameRules {
    pub(crate) fn of_package<'a>(
        &'a self,
        preset: &'a dyn Preset,
        name: &'a str,
        is_at_origin: bool,
    ) -> PackageRules<'a> {
        let candidates = Candidate::new(preset, name, is_at_origin).with_other_names();
        // In reverse, so that the first rule for a version is the one that is named.
        let denied =
            self.deny.iter().rev().filter(|rule| candidates.iter().any(|it| rule.denies(it)));
        let lines = self
            .deny_list
            .iter()
            .flat_map(|list| candidates.iter().flat_map(|it| list.lines_of(it)));
        // An exception for `acme/*` must not spare `evil/acme/app`, so it counts only for the whole name.
        let excepted = self.except.iter().filter(|rule| rule.matches(&candidates[0]));
        PackageRules {
            all: self,
            preset,
            name,
            denied: denied.map(|rule| (rule.version.as_deref(), &*rule.original_text)).collect(),
            listed: lines.map(|(key, why)| (key.map(str::to_owned), why.to_owned())).collect(),
            excepted: excepted.map(|rule| rule.version.as_deref()).collect(),
        }
    }
}

impl PackageRules<'_> {
    /// Whether [`Self::judge`] may refuse any version.
    pub(crate) fn may_refuse(&self) -> bool {
        self.has_min_age() || !self.denied.is_empty() || !self.listed.is_empty()
    }

    /// Returns the message for a path that may bring any version of the package, unless all of them are allowed.
    pub(crate) fn refusal_of_unknown_version(&self) -> Option<String> {
        let is_free = self.denied.is_empty() && self.excepted.contains(&None);
        if is_free || !self.may_refuse() {
            return None;
        }
        let name = sanitize_name(self.name);
        let exception = if self.denied.is_empty() {
            format!(", or list {name} in except")
        } else {
            String::new()
        };
        Some(format!(
            "this mirror has rules for the versions of {name}, and cannot apply them to this path; use the usual path of a version, with a route for each folder of the origin{exception}"
        ))
    }

    pub(crate) fn has_min_age(&self) -> bool {
        self.all.min_age.is_some()
    }

    /// Decides whether `release` may be served at `now_ms`. What it allows stays allowed as time goes on.
    pub(crate) fn judge(&self, release: Release<'_>, now_ms: u64) -> Result<(), Refusal> {
        if !self.may_refuse() {
            return Ok(());
        }
        let keys = release.version.map_or_default(|it| self.preset.version_keys(it));
        let scopes = || [None].into_iter().chain(keys.iter().map(|key| Some(&**key)));
        let refuse = |has_version: bool, rest: String, end| {
            let name = match release.version {
                Some(version) if has_version => sanitize_name(&format!("{}@{version}", self.name)),
                _ => sanitize_name(self.name),
            };
            Err(Refusal { message: format!("this mirror does not serve {name}{rest}"), end })
        };
        if let Some((scope, rule)) = scopes().find_map(|scope| self.denied.get_key_value(&scope)) {
            let rest = format!(", because its rule deny has {}", sanitize_name(rule));
            return refuse(scope.is_some(), rest, RefusalEnd::Never);
        }
        // Clients need the page of a package to find its one excepted version.
        let is_excepted = scopes().any(|scope| self.excepted.contains(&scope))
            || release.version.is_none() && release.date.is_none() && !self.excepted.is_empty();
        let line = scopes().find_map(|scope| self.listed.get_key_value(&scope.map(str::to_owned)));
        if let Some((scope, reason)) = line.filter(|_| !is_excepted) {
            let colon = if reason.is_empty() { "" } else { ": " };
            let rest = format!(", because its deny_file lists it{colon}{reason}");
            return refuse(scope.is_some(), rest, RefusalEnd::Never);
        }
        let Some((min_age, date)) = self.all.min_age.as_ref().zip(release.date) else {
            return Ok(());
        };
        let (end, is_exact) = match date {
            ReleaseDate::At(time_ms) => (min_age.limit.end_for(time_ms), true),
            ReleaseDate::Before(time_ms) => (min_age.limit.end_for(time_ms), false),
            ReleaseDate::Unknown => (RefusalEnd::Never, false),
        };
        if matches!(end, RefusalEnd::At(end_ms) if end_ms <= now_ms) {
            return Ok(());
        }
        let rule = format!("its rule min_age is {}", sanitize_name(&min_age.text));
        let until = match end {
            RefusalEnd::At(end_ms) => format!(" until {}", time_text(end_ms)),
            _ => String::new(),
        };
        // npm leaves out an optional dependency that it cannot get, and says nothing.
        let lacks_exception = |binary: &&String| {
            let excepted = self.all.of_package(self.preset, binary, true).excepted;
            !scopes().any(|scope| excepted.contains(&scope))
        };
        match (is_excepted, is_exact) {
            (false, true) => refuse(true, format!("{until}, because it is too new: {rule}"), end),
            (false, false) => refuse(
                true,
                format!(
                    ", because {rule}, and the service has stated no date for it; the operator can list it in except"
                ),
                RefusalEnd::Date,
            ),
            (true, true) if let Some(binary) = release.binaries.iter().find(lacks_exception) => {
                let binary = sanitize_name(binary);
                let cause = format!("{rule}, and except lacks its optional dependency {binary}");
                refuse(true, format!("{until}, because {cause}"), end)
            }
            (true, _) => Ok(()),
        }
    }

    /// Whether the exact date of `release` could change its verdict.
    pub(crate) fn needs_date(&self, release: Release<'_>, now_ms: u64) -> bool {
        let latest_ms = match release.date {
            None | Some(ReleaseDate::At(_)) => return false,
            Some(ReleaseDate::Before(time_ms)) => time_ms,
            Some(ReleaseDate::Unknown) => u64::MAX,
        };
        let is_allowed = |date| self.judge(Release { date, ..release }, now_ms).is_ok();
        !is_allowed(Some(ReleaseDate::At(latest_ms))) && is_allowed(None)
    }
}

impl AgeLimit {
    fn end_for(self, published_ms: u64) -> RefusalEnd {
        match self {
            Self::Within(age) => RefusalEnd::At(
                published_ms.saturating_add(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            ),
            Self::Since(limit_ms) if published_ms < limit_ms => RefusalEnd::At(0),
            Self::Since(_) => RefusalEnd::Never,
        }
    }
}

/// The first whole second at or after `time_ms`, in UTC.
fn time_text(time_ms: u64) -> String {
    let time = Timestamp::from_second(time_ms.div_ceil(1000).cast_signed());
    format!("{:.0}", time.unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use proptest::prelude::*;
    use straightway_mirrors::ReleaseDate::{At, Before, Unknown};
    use straightway_mirrors::{Origin, find_preset};

    use super::*;
    use crate::route::{DenyList, MinAge, NamePattern};

    const ORIGIN: Origin<'static> = Origin { host: "origin.example", path: "" };
    const DAY: u64 = 86_400_000;

    fn patterns(kind: &str, texts: &[&str]) -> Vec<NamePattern> {
        let preset = find_preset(kind).unwrap();
        texts.iter().map(|text| NamePattern::with_version(preset, ORIGIN, text).unwrap()).collect()
    }

    fn list(kind: &str, text: &str) -> Result<DenyList, (usize, String)> {
        DenyList::parse(find_preset(kind).unwrap(), ORIGIN, text)
    }

    fn message(rules: &NameRules, kind: &str, name: &str, release: Release<'_>) -> String {
        let rules = rules.of_package(find_preset(kind).unwrap(), name, true);
        rules.judge(release, 10 * DAY).err().map_or_default(|refusal| refusal.message)
    }

    #[test]
    fn a_version_is_denied_in_each_spelling_and_no_other_is() {
        for (kind, rule, name, same, other) in [
            ("npm", "@a/B@v1.3.1", "@a/b", "1.3.1+build", "1.3.10"),
            ("npm", "npm:@a/*@1.0.0-RC.1", "@a/b", "1.0.0-rc.1", "1.0.0"),
            ("pypi", "A_b==1.0", "a-b", "1.0.0+cpu", "1.0.post1"),
            ("pypi", "a == 1.0-RC1", "a", "1.0rc1", "1.0"),
            ("pypi", "a@1.0+cpu", "a", "1.0+cpu", "1.0+cu128"),
            ("crates", "a@1.0.0", "a", "1.0.0+zlib.1", "1.0.0-1"),
            ("go", "git.example/a@2.0.0", "git.example/a", "v2.0.0+incompatible", "v2.0.1"),
            ("maven", "org.a:b:1.0", "org.a:b", "1.0", "1.0.1"),
            ("maven", "maven:maven:b:1.0", "maven:b", "1.0", "1.0.1"),
            ("conda", "a=1.0", "channel/a", "1.0", "1.0.1"),
            ("apt", "a@2.0", "a", "2.0-1+deb12u1", "2.0.1-1"),
            ("github", "a/b@refs/tags/v1.0", "a/b", "v1.0", "v1.0.1"),
            ("apt", "a=1:2.0-1", "a", "2.0-1", "2.0-1+deb12u1"),
            ("github", "a/b@v1.0", "a/b", "v1.0", "v1.0.1"),
        ] {
            let deny_list = Some(Arc::new(list(kind, rule).unwrap()));
            for rules in [
                NameRules { deny: patterns(kind, &[rule]), ..NameRules::default() },
                NameRules { deny_list, ..NameRules::default() },
            ] {
                let is_served = [Some(same), Some(other), None].map(|version| {
                    message(&rules, kind, name, Release { version, ..Release::default() })
                        .is_empty()
                });
                assert_eq!(is_served, [false, true, true], "{rule}");
            }
        }
    }

    #[test]
    fn a_line_that_could_never_match_is_an_error() {
        for (kind, line) in [
            ("npm", "a@^1.0.0"),
            ("npm", "a@1.2"),
            ("npm", "a@1.2.x"),
            ("npm", "a@latest"),
            ("npm", "a@"),
            ("npm", "a 1.0.0"),
            ("npm", "a,1.0.0"),
            ("npm", "\"a\""),
            ("npm", "pypi:a"),
            ("npm", "zq0star0qz"),
            ("pypi", "a>=1"),
            ("pypi", "a~=1.0"),
            ("pypi", "a==1.*"),
            ("pypi", "a==1.x"),
            ("maven", "org.a:b:1.+"),
            ("maven", "org.a:b@LATEST"),
            ("maven", "org.a:b:jar:1.0"),
            ("docker", "alpine:3"),
            ("huggingface", "a/b@main"),
        ] {
            assert_eq!(list(kind, &format!("# a\r\n\n{line}\n")).unwrap_err().0, 3, "{line}");
        }
    }

    #[test]
    fn an_exception_overrides_the_age_and_the_file_but_no_denial() {
        let rules = NameRules {
            deny: patterns("npm", &["@a/denied@1.0.0"]),
            deny_list: Some(Arc::new(list("npm", "@a/listed\nbad # steals\tkeys\n").unwrap())),
            except: patterns("npm", &["@a/*", "bad@2.0.0"]),
            min_age: Some(MinAge {
                limit: AgeLimit::Within(Duration::from_hours(7 * 24)),
                text: "7d".into(),
            }),
            ..NameRules::default()
        };
        for (name, version, date, binary, expected) in [
            ("x", "1.0.0", Some(At(3 * DAY)), "", ""),
            ("x", "1.0.0", Some(At(3 * DAY + 1)), "", "x@1.0.0 until 1970-01-11T00:00:01Z"),
            ("x", "1.0.0", Some(Before(DAY)), "", ""),
            ("x", "1.0.0", Some(Before(9 * DAY)), "", "no date"),
            ("x", "1.0.0", Some(Unknown), "", "min_age"),
            ("x", "1.0.0", None, "", ""),
            ("@a/listed", "1.0.0", Some(Unknown), "x", ""),
            ("@a/denied", "1.0.0", None, "", "rule deny"),
            ("bad", "1.0.0", None, "", "lists it: steals keys"),
            ("bad", "2.0.0", Some(At(9 * DAY)), "@a/binary", ""),
            ("bad", "2.0.0", Some(At(9 * DAY)), "bad-linux", "dependency bad-linux"),
            ("bad", "2.0.0", Some(At(DAY)), "bad-linux", ""),
            ("bad", "", None, "", ""),
        ] {
            let binaries = &binary.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            let version = Some(version).filter(|version| !version.is_empty());
            let message = message(&rules, "npm", name, Release { version, date, binaries });
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty(),
                "{name} {version:?} {date:?}: {message}"
            );
        }
    }

    #[test]
    fn an_exception_spares_no_name_that_only_ends_like_it() {
        for (kind, name, exception) in [
            ("docker", "evil/acme/app", "acme/*"),
            ("maven", "io.evil.com.acme:app", "com.acme:*"),
            ("go", "git.example/evil/acme.example/app", "acme.example/*"),
            ("crates", "acme_evil", "acme-*"),
        ] {
            let deny_list = Some(Arc::new(list(kind, name).unwrap()));
            let rules = NameRules {
                deny_list,
                except: patterns(kind, &[exception]),
                ..NameRules::default()
            };
            assert!(message(&rules, kind, name, Release::default()).contains("lists it"), "{name}");
        }
    }

    proptest! {
        #[test]
        fn a_list_denies_its_names_however_it_is_saved(
            names in prop::collection::btree_set("[ab][ab.-]{0,3}", 0..20),
            asked in "[ab][ab.-]{0,3}",
            between in "[ \t]?(# ä#)?(\r|\n|\r\n){1,2}\u{feff}? ?",
        ) {
            let text = names.iter().map(String::as_str).collect::<Vec<_>>().join(&between);
            let rules = NameRules { deny_list: Some(Arc::new(list("npm", &text).unwrap())), ..NameRules::default() };
            prop_assert_eq!(message(&rules, "npm", &asked, Release::default()).is_empty(), !names.contains(&asked));
        }
    }
}
