//! The rewriter, with every split of its input.
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::Value;
use straightway_mirrors::{Rewrite, Rewriter};

type Map = fn(&str) -> Option<String>;

const JSON: &str = "application/vnd.pypi.simple.v1+JSON";
const HTML: &str = "text/html; charset=utf-8";
const URL: Rewrite = Rewrite::Paths("url");

fn to_node(link: &str) -> Option<String> {
    (!link.contains("stay")).then(|| format!("/n/{link}"))
}

fn run<'a>(
    rewrite: Rewrite,
    media_type: &str,
    map: Map,
    pieces: impl IntoIterator<Item = &'a [u8]>,
) -> Vec<u8> {
    let mut rewriter = Rewriter::new(rewrite, media_type, Box::new(map));
    let mut out = Vec::new();
    for piece in pieces {
        rewriter.push(piece, &mut out);
    }
    rewriter.finish(&mut out);
    out
}

/// Each `^` marks where the result has `/n/`.
#[track_caller]
fn assert_marked(rewrite: Rewrite, media_type: &str, marked: &str) {
    assert_rewritten(rewrite, media_type, &marked.replace('^', ""), &marked.replace('^', "/n/"));
}

#[track_caller]
fn assert_rewritten(rewrite: Rewrite, media_type: &str, input: &str, expected: &str) {
    let bytes = input.as_bytes();
    let single = run(rewrite, media_type, to_node, bytes.chunks(1));
    assert_eq!(String::from_utf8(single).unwrap(), expected);
    // All splits of a long input would take the square of its length.
    let is_near_a_limit =
        |at: &usize| !(64..8192 - 64).contains(&(at % 8192)) || bytes.len() - at < 1000;
    for at in (0..=bytes.len()).filter(is_near_a_limit) {
        let out = run(rewrite, media_type, to_node, [&bytes[..at], &bytes[at..]]);
        assert!(out == expected.as_bytes(), "{input} split at {at}");
    }
}

#[test]
fn only_the_string_values_of_the_members_change() {
    for marked in [
        r#"{"files":[{"url":"^a"},{"url":"stay"},{"b":1,"url":"^"}]}"#,
        "\u{feff}{\"url\":\r\n\t \"^é\"}\n",
        r#"{"readme":"see {\"url\":\"a\"} \\","url":"^b\"\\"}"#,
        r#"{"a":"url","b":["url","c"],"url":"^url"}"#,
        r#"{"url":null,"a":{"url":["b"]},"c":{"url":{"url":"^d"}}}"#,
        r#"{"urls":"a","ur":"b","URL":"c","\"url":"d","":"e","url\\":"f"}"#,
        r#"{"url":"\ud800"}"#,
        r#"{"url":"cut"#,
        r#"{"url""#,
        "",
    ] {
        assert_marked(URL, JSON, marked);
    }
    assert_rewritten(URL, JSON, r#"{"url" : "a\/\u0062"}"#, r#"{"url": "/n/a/b"}"#);
}

#[test]
fn a_dependency_or_script_with_the_name_of_the_member_stays() {
    let marked = r#"{"dependencies":{"tarball":"1.0.0"},"bin":{"tarball":"./é.js"},"dist":{"tarball":"^https://a/b.tgz"}}"#;
    assert_marked(Rewrite::Urls("tarball"), HTML, marked);
    assert_marked(Rewrite::Fixed("dl", "d"), "", r#"{"dl":"^{crate}","api":"b"}"#);
}

#[test]
fn only_members_are_renamed() {
    let input = r#"[{"old":"old","a":"\"old\":"},{"old" :{"old":1}}]"#;
    let expected = r#"[{"newer":"old","a":"\"old\":"},{"newer":{"newer":1}}]"#;
    assert_rewritten(Rewrite::Rename("old", "newer"), JSON, input, expected);
}

#[test]
fn links_change_in_any_quoting() {
    for marked in [
        r#"<a href="^a#sha256=0">href="b"</a><A class=c HREF = "^é"><a href="stay">"#,
        r#"<a data-href="a" title='href="b" >' download href="^c">"#,
        r#"<!-- it's "odd --><a href="^a"> 1 < 2 <a href="^b"/>"#,
        r#"<a href="^a?b&amp;c=&quot;"><a href><a><><a href="cut"#,
    ] {
        assert_marked(URL, HTML, marked);
    }
    for (input, expected) in [
        ("<a href='a\"b'>", r#"<a href="/n/a&quot;b">"#),
        ("<a\nhref=a?b=c\nrel=d>", "<a\nhref=\"/n/a?b=c\"\nrel=d>"),
        (
            r#"<a href="&#43;&#x2B;&apos;&b&c;&#xD800;">"#,
            r#"<a href="/n/++'&amp;b&amp;c;&amp;#xD800;">"#,
        ),
    ] {
        assert_rewritten(URL, HTML, input, expected);
    }
}

#[test]
fn overlong_values_and_tags_stay_and_are_not_held() {
    let long = "a".repeat(17_000);
    assert_marked(URL, JSON, &format!(r#"[{{"url":"{long}\""}},{{"url":"^b"}}]"#));
    assert_marked(URL, HTML, &format!(r#"<a href="{long}"><a href="^b">"#));
    for (media_type, start) in [(JSON, r#"{"url":""#), (JSON, r#"{""#), (HTML, "<a href='")] {
        let mut rewriter = Rewriter::new(URL, media_type, Box::new(to_node));
        let mut out = Vec::new();
        rewriter.push(format!("{start}{long}").as_bytes(), &mut out);
        assert!(out.len() > long.len(), "{start}");
    }
}

fn soup() -> impl Strategy<Value = Vec<u8>> {
    let words: &[&[u8]] = &[
        b"\"url\"",
        b"\"url\":\"",
        b"\"",
        b"\\",
        b":",
        b",",
        b" ",
        b"a",
        b"\xff",
        b"<a href=",
        b"<",
        b">",
        b"'",
        b"=",
        b"&amp;",
        b"&#",
        b"<!--",
    ];
    vec(select(words), 0..40).prop_map(|words| words.concat())
}

fn json() -> impl Strategy<Value = Value> {
    let text = || {
        select(&["url", "url", "\"url", "\\\"url", "stay", "\"url\":\"a\"", "\\", "é\n", ""][..])
            .prop_map(str::to_owned)
    };
    let leaf = prop_oneof![1 => Just(Value::Null), 4 => text().prop_map(Value::String)];
    leaf.prop_recursive(4, 40, 5, move |inner| {
        prop_oneof![
            vec(inner.clone(), 0..5).prop_map(Value::Array),
            vec((text(), inner), 0..5)
                .prop_map(|members| Value::Object(members.into_iter().collect())),
        ]
    })
}

fn map_members(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(map_members),
        Value::Object(members) => {
            members.values_mut().for_each(map_members);
            if let Some(new) = members.get("url").and_then(Value::as_str).and_then(to_node) {
                members["url"] = new.into();
            }
        }
        _ => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_result_does_not_depend_on_the_split(input in soup(), step in 1..9_usize) {
        for (rewrite, media_type) in [(URL, JSON), (URL, HTML), (Rewrite::Rename("url", "new"), JSON)] {
            let whole = run(rewrite, media_type, to_node, [&input[..]]);
            prop_assert_eq!(run(rewrite, media_type, to_node, input.chunks(step)), whole);
        }
    }

    #[test]
    fn json_stays_equal_apart_from_the_members(value in json(), step in 1..40_usize) {
        let mut expected = value.clone();
        map_members(&mut expected);
        for text in [format!("{value}"), format!("{value:#}").replace("\": ", "\" : ")] {
            let out = run(URL, JSON, to_node, text.as_bytes().chunks(step));
            prop_assert_eq!(&serde_json::from_slice::<Value>(&out).unwrap(), &expected);
        }
    }

    #[test]
    fn html_stays_if_no_link_changes(input in soup(), step in 1..9_usize) {
        let maps: [Map; 2] = [|_| None, |link| Some(link.to_owned())];
        for map in maps {
            prop_assert_eq!(&run(URL, HTML, map, input.chunks(step)), &input);
        }
    }
}
