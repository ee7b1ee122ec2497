//! Names the rules of a mirror that are valid, but cannot do what their writer meant.
use straightway_mirrors::{NameDoubt, Preset};

use super::deny_list::DenyList;
use super::name_pattern::NamePattern;
use super::name_rules::{NameRules, sanitize_name};

/// Returns each warning with the setting that it is about.
#[doc(hidden)]
pub fn rule_warnings(preset: &dyn Preset, rules: &NameRules) -> Vec<(&'static str, String)> {
    let mut warnings = Vec::new();
    for (key, patterns) in [("deny", &rules.deny), ("except", &rules.except)] {
        warnings.extend(patterns.iter().filter_map(|it| Some((key, doubt_about(preset, it)?))));
    }
    let Some(list) = &rules.deny_list else {
        if rules.min_age.is_none() && !rules.except.is_empty() {
            let text = "except has no effect without deny_file or min_age, because deny has no exceptions; leave it out";
            warnings.push(("except", text.to_owned()));
        }
        return warnings;
    };
    warnings.extend(list_warning(preset, list).map(|text| ("deny_file", text)));
    for exception in &rules.except {
        if let [line, others @ ..] = &list.lifted_by(preset, exception)[..] {
            let [exception, line] = [&exception.original_text, line].map(|it| sanitize_name(it));
            let others = and_others(others.len());
            warnings.push(("except", format!(
                "{exception} in except lifts {line}{others} of deny_file; if that is not meant, except only the versions that you need"
            )));
        }
    }
    warnings
}

fn list_warning(preset: &dyn Preset, list: &DenyList) -> Option<String> {
    if list.len() == 0 {
        return Some(
            "deny_file is empty, and so denies nothing; if it had lines, write it again and reload"
                .to_owned(),
        );
    }
    let (number, pattern) = list.first_doubtful.as_ref()?;
    let others = and_others(list.doubtful_count - 1);
    Some(format!("line {number}{others} of deny_file: {}", doubt_about(preset, pattern)?))
}

fn doubt_about(preset: &dyn Preset, pattern: &NamePattern) -> Option<String> {
    let text = sanitize_name(&pattern.original_text);
    Some(match pattern.doubt? {
        NameDoubt::HasVersion => format!(
            "{text} is read as a name, and so covers no version of another package; write NAME@VERSION, or {text}@* if it is a name"
        ),
        NameDoubt::HasFileName => format!(
            "{text} has more of a file's name than its version, and so covers nothing; end it after the version"
        ),
        NameDoubt::ForeignVersion(advice) => {
            format!(
                "{text} has a version that does not fit its name, and so may cover nothing; {advice}"
            )
        }
        _ => format!(
            "{text} has no name that a package can have here, and so covers nothing; write {}",
            preset.name_form()
        ),
    })
}

fn and_others(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => " and 1 further line".to_owned(),
        _ => format!(" and {count} further lines"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use straightway_mirrors::{Origin, find_preset};

    use super::*;

    const ORIGIN: Origin<'static> = Origin { host: "origin.example", path: "" };

    /// Each text has its entries apart by spaces.
    fn rules(kind: &str, lines: &str, exceptions: &str) -> NameRules {
        let preset = find_preset(kind).unwrap();
        let list = DenyList::parse(preset, ORIGIN, &lines.replace(' ', "\n")).unwrap();
        let pattern = |text| NamePattern::with_version(preset, ORIGIN, text).unwrap();
        let except = exceptions.split_whitespace().map(pattern).collect();
        NameRules { deny_list: Some(Arc::new(list)), except, ..NameRules::default() }
    }

    fn warnings(kind: &str, lines: &str, exceptions: &str) -> Vec<(&'static str, String)> {
        rule_warnings(find_preset(kind).unwrap(), &rules(kind, lines, exceptions))
    }

    #[test]
    fn a_slip_is_named_and_a_real_name_is_not() {
        let mut unnamed = Vec::new();
        for (kind, slips, names) in [
            (
                "pypi",
                "six-1.17.0 six_1.17 a-1.0rc1.tar.gz a-1.1.0-py3-none-any.whl a==1.1.0-py3-none-any.whl",
                "zope.interface jaraco-3 a-1.0==2",
            ),
            (
                "npm",
                "ms:2.1.3 ms-2.1.3.tgz @a/b-v1.0.0 a:b@1.0.0 a@1.1.0.tgz",
                "utf-8-validate lodash.get vue-2.0@* @a/*",
            ),
            (
                "go",
                "a.example/m/v1.2.3 a.example/m:v1.2.3 acme/m@v1.0.0",
                "a.example/yaml.v3 a.example/m/v2 */m",
            ),
            (
                "go",
                "a.example/m/... a.example/!m@v1.0.0 a.example/m@v2.0.0 a.example/m/v2@v1.0.0 a.example/m/v2@3.0.0",
                "a.example/m@v2.0.0+incompatible a.example/m/v2@v2.0.0 a.example/yaml.v3@v3.0.0 a.example/*@v2.0.0 a.example/m@v0.1.0",
            ),
            (
                "maven",
                "log4j-core app@1.1 app:1.1 a.b:app-1.1 a.b:app-1.1-jre",
                "a.b:spark-3.5_2.12 a.b:log4j-1.2-api a.*",
            ),
            (
                "conda",
                "forge::numpy numpy-1.26.0 a-1.1-0.conda a@1.1-py_0 forge/noarch/a",
                "forge/* libgfortran-5 r-r6",
            ),
            (
                "apt",
                "a_1.0_all.deb a:amd64 a/stable nginx-1.22.1-9 a@1.1-2_amd64",
                "python3.11 gir1.2-gtk-3.0 linux-image-6.1.0-18-amd64",
            ),
            (
                "github",
                "tool@v1 acme acme/tool-1.1 acme/tool.git@v1 github.com/acme",
                "acme/* acme/tool@pkg@1.0 acme/acme.github.com",
            ),
        ] {
            let is_named = |slip| warnings(kind, slip, "").iter().any(|(_, it)| it.contains(slip));
            unnamed.extend(slips.split(' ').filter(|slip| !is_named(*slip)));
            assert_eq!(warnings(kind, names, ""), []);
        }
        assert_eq!(unnamed, [""; 0]);
        assert_eq!(warnings("huggingface", "acme/llama-3.1", ""), []);
    }

    #[test]
    fn an_exception_is_named_if_it_lifts_a_line() {
        let mut wrong = Vec::new();
        for (kind, lines, exception, lifted) in [
            ("npm", "a@1.0.0 a@2.0.0 ab", "a", "lifts a@1.0.0 and 1 further line of"),
            ("npm", "a@1.0.0 a@2.0.0", "a@2.0.0", "lifts a@2.0.0 of"),
            ("npm", "a", "a@2.0.0", "lifts a of"),
            ("npm", "@a/b @a/c @ab/b", "@a/*b", "lifts @a/b of"),
            ("npm", "@a/*", "@a/b", "lifts @a/* of"),
            ("npm", "a@1.0.0 ab b*", "a@2.0.0", ""),
            ("docker", "library/a", "a", "lifts library/a of"),
            ("docker", "library/python", "py*", "lifts library/python of"),
            ("docker", "python acme/python", "library/*", "lifts python of"),
            ("conda", "team/a", "a", "lifts team/a of"),
            ("conda", "numpy@1.0", "team/*", "lifts numpy@1 of"),
            ("conda", "team/*", "numpy", "lifts team/* of"),
            ("conda", "other/numpy", "team/*", ""),
            ("crates", "a_b", "a-b", "lifts a_b of"),
            ("crates", "a_b", "a-*", "lifts a_b of"),
            ("maven", "org.a:b", "repo.org.a:b", "lifts org.a:b of"),
            ("maven", "repo.org.a:b", "org.a:*", ""),
            ("apt", "a@2.0-1", "a@2.0", "lifts a@2.0-1 of"),
            ("apt", "a@2.0-1", "a@2.0-2", ""),
            ("pypi", "a==1.0+cpu", "a==1.0", "lifts a@1+cpu of"),
            ("pypi", "a==1.0", "a==1.0+cpu", "lifts a@1 of"),
            ("pypi", "a==1.0+cpu", "a==1.0+cu128", ""),
        ] {
            let found = warnings(kind, lines, exception);
            if found.len() != usize::from(!lifted.is_empty())
                || found.iter().any(|(_, text)| !text.contains(lifted))
            {
                wrong.push(format!("{kind}: {lines} except {exception}: {found:?}"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn only_what_rules_decide_changes_their_fingerprint() {
        let fingerprint = |lines, exceptions| rules("pypi", lines, exceptions).fingerprint();
        let first = fingerprint("a==1.0 b c*", "d e");
        assert_eq!(first, fingerprint("C* b#why A@1.0.0 b", "E d"));
        for (lines, exceptions) in
            [("a==1.1 b c*", "d e"), ("a==1.0 b", "d e"), ("a==1.0 b c*", "d")]
        {
            assert_ne!(first, fingerprint(lines, exceptions), "{lines} {exceptions}");
        }
    }
}
