//! Reads a mirror's rules for names and versions.
use std::io::Read as _;
use std::sync::Arc;

use straightway_mirrors::{Family, ReleaseRules, parse_time};
use straightway_proxy::route::{
    AgeLimit, DenyList, MinAge, NamePattern, NameRules, Retention, rule_warnings,
};
use toml::de::{DeTable, DeValue};

use super::{Value, parse_into, read_strings};
use crate::config::encoding;
use crate::config::file::findings::ConfigFindings;
use crate::config::settings::{Network, RouteSettings};
use crate::config::units::duration;
use crate::config::values::parse_path;

/// About two million lines with reasons.
const MAX_DENY_FILE_BYTES: u64 = 128 << 20;

type PatternParser = fn(&RouteSettings, &str) -> Result<NamePattern, String>;

pub(super) fn read_allow(
    route: &mut RouteSettings,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let patterns = read_patterns(route, "allow", RouteSettings::name_pattern, value, found);
    if value.get_ref().as_array().is_some_and(|list| list.is_empty()) {
        found.add_warning(
            &value.span(),
            "an empty list allows nothing; leave the key out to allow all",
        );
    }
    edit_rules(route, |rules| rules.allow = Some(patterns));
}

pub(super) fn read_deny(
    route: &mut RouteSettings,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let patterns = read_patterns(route, "deny", RouteSettings::version_pattern, value, found);
    if !patterns.is_empty() {
        edit_rules(route, |rules| rules.deny = patterns);
    }
}

pub(super) fn read_except(
    route: &mut RouteSettings,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let patterns = read_patterns(route, "except", RouteSettings::version_pattern, value, found);
    if !patterns.is_empty() {
        edit_rules(route, |rules| rules.except = patterns);
    }
}

pub(super) fn read_own_names(
    route: &mut RouteSettings,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let patterns = read_patterns(route, "own_names", RouteSettings::name_pattern, value, found);
    let Some(mirror) = route.mirror.as_ref().filter(|_| !patterns.is_empty()) else { return };
    if !mirror.preset.family().takes_own_names() {
        let message = "own_names needs a mirror of the kind huggingface, docker, pypi or npm; use deny to keep a name from another one";
        found.add_error(&value.span(), message);
    }
    edit_rules(route, |rules| rules.own = patterns);
}

pub(super) fn read_keep_last(
    route: &mut RouteSettings,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let Some(retention) = retention_of(route, "keep_last", value, found) else { return };
    parse_into(&mut retention.keep_last, value, found, |text| match text.parse() {
        Ok(count @ 1..) => Ok(Some(count)),
        _ => Err(format!(
            "{text:?} is no number of builds; write 1 or more, or leave keep_last out to keep all"
        )),
    });
}

pub(super) fn read_keep_tags(
    route: &mut RouteSettings,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let Some(retention) = retention_of(route, "keep_tags", value, found) else { return };
    for (entry, span) in read_strings(value, found) {
        if let Err(message) = retention.add_kept_tags(entry.trim()) {
            found.add_error(&span, message);
        }
    }
}

fn retention_of<'a>(
    route: &'a mut RouteSettings,
    key: &str,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) -> Option<&'a mut Retention> {
    let mirror = route.mirror.as_mut().filter(|mirror| mirror.preset.family() == Family::Image);
    if mirror.is_none() {
        let message = format!(
            "{key} is for pushed images, and needs mirror = \"docker\"; for other versions, run straightway prune"
        );
        found.add_error(&value.span(), message);
    }
    mirror.map(|mirror| &mut mirror.retention)
}

pub(super) fn read_deny_file(
    route: &mut RouteSettings,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let mut list = None;
    parse_into(&mut list, value, found, |file| load_deny_list(route, file).map(Some));
    edit_rules(route, |rules| rules.deny_list = list.map(Arc::new));
}

pub(super) fn read_min_age(
    route: &mut RouteSettings,
    value: &Value<'_>,
    found: &mut ConfigFindings<'_>,
) {
    let releases = route.mirror.as_ref().and_then(|mirror| mirror.preset.family().release_rules());
    if !releases.is_some_and(ReleaseRules::has_dates) {
        let message = "min_age needs a mirror of the kind crates, npm or pypi, because only these services date their releases reliably; leave it out";
        return found.add_error(&value.span(), message);
    }
    let mut min_age = None;
    match value.get_ref() {
        DeValue::Datetime(date) => match parse_min_age(&date.to_string()) {
            Ok(parsed) => min_age = parsed,
            Err(message) => found.add_error(&value.span(), message),
        },
        _ => parse_into(&mut min_age, value, found, parse_min_age),
    }
    if min_age.is_some() {
        edit_rules(route, |rules| rules.min_age = min_age);
    }
}

/// Warns of the rules that cannot work. Call this once all keys of `table` are read.
pub(super) fn check(route: &RouteSettings, table: &DeTable<'_>, found: &mut ConfigFindings<'_>) {
    let Some(mirror) = &route.mirror else { return };
    for (key, warning) in mirror.rules.iter().flat_map(|it| rule_warnings(mirror.preset, it)) {
        if let Some(value) = table.get(key) {
            found.add_warning(&value.span(), warning);
        }
    }
}

/// A duration of zero turns the rule off.
fn parse_min_age(text: &str) -> Result<Option<MinAge>, String> {
    let limit = match duration(text) {
        Ok(age) if age.is_zero() => return Ok(None),
        // A bare number means days to npm, minutes to pnpm, and seconds in the other settings.
        Ok(age) if text.ends_with(char::is_alphabetic) => Some(AgeLimit::Within(age)),
        _ => parse_time(text).map(AgeLimit::Since),
    };
    let limit = limit.ok_or_else(|| {
        format!("{text:?} is no age; write one with a unit, such as 7d or 36h, or a date, such as 2027-01-31")
    })?;
    Ok(Some(MinAge { limit, text: text.to_owned() }))
}

fn load_deny_list(route: &RouteSettings, name: &str) -> Result<DenyList, String> {
    if route.mirror.is_none() {
        return Err("deny_file lists models, images or packages, and needs mirror".to_owned());
    }
    let path = parse_path(name);
    // A pipe could block the reload, and be read only once.
    if path.exists() && !path.is_file() {
        return Err(format!("{name} is no regular file; save the list in one"));
    }
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(MAX_DENY_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("{name} cannot be read: {error}"))?;
    if bytes.len() as u64 > MAX_DENY_FILE_BYTES {
        return Err(format!("{name} is longer than 128 MiB; shorten its reasons"));
    }
    // Names are ASCII, so a legacy encoding can only garble a reason.
    let text = encoding::text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
    route.deny_list(&text).map_err(|(line, message)| format!("{name}:{line}: {message}"))
}

fn read_patterns(
    route: &RouteSettings,
    key: &str,
    parse: PatternParser,
    value: &Value<'_>,
    findings: &mut ConfigFindings<'_>,
) -> Vec<NamePattern> {
    if route.mirror.is_none() {
        let message = format!(
            "{key} lists models, images or packages, and needs mirror; for addresses, write allow_clients"
        );
        findings.add_error(&value.span(), message);
        return Vec::new();
    }
    let read = |text: &str| match text.parse::<Network>() {
        Ok(_) => Err(format!(
            "{key} lists models, images or packages; for addresses, write allow_clients"
        )),
        Err(_) => parse(route, text),
    };
    let texts = read_strings(value, findings).into_iter();
    texts
        .filter_map(|(text, span)| {
            read(&text).map_err(|message| findings.add_error(&span, message)).ok()
        })
        .collect()
}

fn edit_rules(route: &mut RouteSettings, edit: impl FnOnce(&mut NameRules)) {
    if let Some(mirror) = &mut route.mirror {
        edit(mirror.rules.get_or_insert_default());
    }
}
