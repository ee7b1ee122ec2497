//! Tests of whole configuration files and their diagnostics.
use std::time::Duration;

use super::*;
use crate::config::settings::{HostHeader, Protocol, QueryRule, TokenAccess};

fn findings_in(text: &str) -> Vec<String> {
    ConfigFile::from_text(text).findings.iter().map(ToString::to_string).collect()
}

#[test]
fn a_route_has_all_that_its_keys_say() {
    let file = ConfigFile::from_text(
        r#"
        origin = "127.0.0.1:3000"
        [[route]]
        host = "*.Example.org"
        path = "/pool/"
        origin = ["https://a.example", "https://b.example/x/"]
        ttl = "10m"
        not_found_ttl = "5s"
        serve_stale = 0
        stale_while_revalidate = "1m"
        host_header = "client"
        query = ["v", "größe"]
        keep_set_cookie = true
        match_language = "yes"
        max_object = "1GiB"
        connect_timeout = "1s"
        response_timeout = "2s"
        stall_timeout = "3s"
        request_headers = { authorization = "Bearer a", Cookie = false, x-number = 7 }
        [route.response_headers]
        server = false
        [[route]]
        path = "/other"
        origin = "http://a"
        host_header = "Files.example:8080"
        ignore_query = ["utm_source"]
        cache = false
        rewrite_location = "no"
        "#,
    );
    assert_eq!(file.findings, []);
    let routes = file.more_options.settings().expect("good").routes;
    let [first, second, last] = &routes[..] else { panic!("{routes:?}") };
    assert!(first.takes("a.example.org", "/pool/x") && first.origins.len() == 2);
    assert_eq!(first.policy.default_lifetime, Some(Duration::from_mins(10)));
    assert_eq!(first.policy.not_found_lifetime, Some(Duration::from_secs(5)));
    assert_eq!(first.policy.stale_if_error, Duration::ZERO);
    assert_eq!(first.policy.stale_while_revalidate, Duration::from_mins(1));
    assert!(first.policy.keep_set_cookie && first.policy.match_language);
    assert_eq!(first.host_header, HostHeader::Client);
    assert_eq!(first.query, QueryRule::Only(vec!["v".into(), "größe".into()]));
    assert_eq!(first.max_object, Some(1 << 30));
    let times = [first.connect_timeout, first.response_timeout, first.stall_timeout];
    assert_eq!(times, [1, 2, 3].map(Duration::from_secs));
    let set: Vec<_> = first
        .request_headers
        .set
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_bytes()))
        .collect();
    assert_eq!(set, [("authorization", &b"Bearer a"[..]), ("x-number", b"7")]);
    assert_eq!(first.request_headers.remove, [http::header::COOKIE]);
    assert_eq!(first.response_headers.remove, [http::header::SERVER]);
    assert_eq!(second.query, QueryRule::Without(vec!["utm_source".into()]));
    assert_eq!(
        second.host_header,
        HostHeader::Fixed(http::HeaderValue::from_static("Files.example:8080"))
    );
    assert!(first.cache && first.rewrite_location && !second.cache && !second.rewrite_location);
    assert!(last.takes("", "/") && last.origins.len() == 1);
}

#[test]
fn each_fault_is_reported_with_its_position_and_a_correction() {
    for (line, place, words) in [
        ("host = \"http://a\"", "2:8", "*.example.org"),
        ("path = \"pool\"", "2:8", "\"/pool\""),
        ("path = \"a/*\"", "2:8", "\"/**/a/*\""),
        ("path = \"/a/***\"", "2:8", "three stars"),
        ("unkeyed_query = \"sig\"", "2:17", "[\"sig\"]"),
        ("unkeyed_query = [\"*sig\"]", "2:18", "X-Amz-*"),
        ("proxy = \"socks5://a\"", "2:9", "http://HOST:PORT"),
        ("no_proxy = \"a, b:80\"", "2:12", "without a port"),
        ("credentials_file = \"missing\"", "2:20", "cannot be read"),
        ("mirror = \"npm\"\nsigning_key_file = \"key\"", "3:20", "needs mirror = \"apt\""),
        ("mirror = \"apt\"\nsigning_key_file = \"missing\"", "3:20", "openssl genpkey"),
        (
            "mirror = \"apt\"\nsigning_key_file = \"tests/fixtures/tls-key.pem\"",
            "3:20",
            "no Ed25519",
        ),
        ("ca_file = \"missing\"", "2:11", "missing cannot be used"),
        ("tls_name = \"a:443\"", "2:12", "without scheme and port"),
        ("mirror = \"npm\"\nimmutable = true", "3:1", "preset"),
        ("mirror = \"npm\"\npath = \"/a/**\"", "3:8", "without a star"),
        ("path = \"/größe x\"", "2:8", "/gr%C3%B6%C3%9Fe%20x"),
        ("path = \"/a?b\"", "2:8", "leave out"),
        ("path = \"/a/../b\"", "2:8", "leads to"),
        ("path = \"/%61\"", "2:8", "as they are"),
        ("ttl = \"10x\"", "2:7", "30s"),
        ("ttl = 1.5", "2:7", "text in quotes"),
        ("stall_timeout = 0", "2:17", "30s"),
        ("host_header = \"$host\"", "2:15", "\"client\""),
        ("cache = \"a.cache\"", "2:9", "above the first [[route]]"),
        ("cache = false\nttl = \"1m\"", "3:1", "warning: ttl has no effect"),
        ("rewrite_location = 2", "2:20", "yes nor no"),
        ("proxy_redirect = false", "2:1", "\"rewrite_location\""),
        ("query = \"v\"", "2:9", "[\"v\"]"),
        ("query = \"all\"\nignore_query = [\"a\"]", "3:16", "keep one"),
        ("keep_set_cookie = 3", "2:19", "yes nor no"),
        ("max_object = \"1XB\"", "2:14", "64MiB"),
        ("request_headers = { host = \"a\" }", "2:21", "host_header"),
        ("request_headers = { range = \"a\" }", "2:21", "leave it out"),
        ("response_headers = { a = true }", "2:26", "false to remove"),
        ("response_headers = { \"a b\" = \"c\" }", "2:22", "not the name"),
        ("response_headers = { a = \"b\\nc\" }", "2:26", "line breaks"),
        ("response_headers = \"a: b\"", "2:20", "write a table"),
        ("proxy_pass = \"http://a\"", "2:1", "\"origin\""),
        ("size = \"1GiB\"", "2:1", "above the first [[route]]"),
        ("colour = 1", "2:1", "known are host, path, origin"),
    ] {
        let findings = findings_in(&format!("[[route]]\n{line}\norigin = \"http://a\"\n"));
        assert!(
            findings.len() == 1 && findings[0].starts_with(&format!("{place}: ")),
            "{line}: {findings:?}"
        );
        assert!(findings[0].contains(words), "{line}: {findings:?}");
    }
    let messages =
        findings_in("[[route]]\nnext_origin = [\"403\"]\norigin = [\"http://a\", \"http://b\"]\n");
    assert!(
        messages.len() == 1 && messages[0].starts_with("2:16: ") && messages[0].contains("5xx"),
        "{messages:?}"
    );
    for (text, place, words) in [
        ("[[route]]\n", "1:1", "no origin"),
        ("[[route]]\npath = \"/a/\"", "1:1", "no origin"),
        ("[[route]]\nweb = true\nttl = \"1s\"", "3:1", "needs an origin"),
        ("[[route]]\nweb = true\norigin = \"http://a\"", "2:1", "leave it out"),
        ("[[route]]\nprotocol = \"maven\"", "2:12", "nx or bazel"),
        ("protocol = \"maven\"", "1:12", "nx or bazel"),
        ("[[route]]\nweb = true\ncache = false", "3:1", "needs an origin"),
        ("origin = \"http://a\"\nhost_header = \"a b\"", "2:15", "\"client\""),
        ("host_header = \"client\"", "1:1", "warning: host_header has no effect without"),
        ("origin = \"./\"\nhost_header = \"client\"", "2:1", "a folder is sent no"),
        ("web = 2", "1:7", "yes nor no"),
        ("[route]\norigin = \"http://a\"", "1:2", "two brackets"),
        ("[[routes]]\norigin = \"http://a\"", "1:3", "[[route]]"),
        ("[[route]]\norigin = []", "2:10", "add one"),
        ("[[route]]\norigin = [\n\"http://a\",\n\"b\"]", "4:1", "https://b"),
        ("origin = \"http://a?b\"", "1:10", "query"),
        ("size = 1\nsize = 2", "2:1", "duplicate"),
        ("size = [1]", "1:8", "not a list"),
        ("host = { a = 1 }", "1:8", "not a table"),
        ("cluster = \"yes\"\ncluster_listen = \"a\"", "2:18", "IP:PORT"),
        ("cluster_listen = \"a\"", "1:18", "warning: cluster_listen: "),
        ("tls_cert = \"a\"", "1:1", "tls_key is missing"),
        ("sise = 1", "1:1", "\"size\""),
        ("size =\u{a0}\"1GiB\"", "1:7", "no-break space"),
        ("size = “1GiB”", "1:8", "quotation mark"),
    ] {
        let findings = findings_in(text);
        assert!(
            findings.len() == 1 && findings[0].starts_with(&format!("{place}: ")),
            "{text}: {findings:?}"
        );
        assert!(findings[0].contains(words), "{text}: {findings:?}");
    }
}

#[test]
fn credentials_cause_a_warning_unless_their_path_is_private() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("secret");
    std::fs::write(&file, "s3cret\r\n").expect("written");
    let route = format!(
        "[[route]]\npath = '/a/*.deb'\norigin = 'http://a'\ncredentials_file = '{}'",
        file.display()
    );
    for (private, warnings) in [("/", 0), ("/a/", 0), ("/a/b/", 1)] {
        let file = ConfigFile::from_text(&format!("private = '{private}'\n{route}"));
        assert_eq!(file.findings.len(), warnings, "{private}: {:?}", file.findings);
        assert!(!format!("{file:?}").contains("s3cret"));
    }
}

#[test]
fn the_host_header_of_the_node_is_for_its_origin_alone() {
    let mut file = ConfigFile::from_text(
        "host_header = 'client'\n[[route]]\npath = '/a/'\norigin = 'http://a'",
    );
    assert_eq!(file.findings.len(), 1, "{:?}", file.findings);
    file.drop_overridden_findings(&toml::toml! { origin = ["http://b"] });
    assert_eq!(file.findings, []);
    let flags = MoreOptions { origin: vec!["http://b".into()], ..MoreOptions::default() };
    let routes = flags.over(file.more_options).settings().expect("good").routes;
    let hosts: Vec<_> = routes.into_iter().map(|route| route.host_header).collect();
    assert_eq!(hosts, [HostHeader::Origin, HostHeader::Client]);
}

#[test]
fn a_route_without_an_origin_is_for_own_objects() {
    let text = "web = true\n[[route]]\npath = \"/nx/\"\nprotocol = \"nx\"\nweb = false\n[[route]]\nweb = \"yes\"";
    let file = ConfigFile::from_text(text);
    assert_eq!(file.findings, []);
    let settings = file.more_options.settings().expect("good");
    let kinds: Vec<_> = settings.routes.iter().map(|route| (route.web, route.protocol)).collect();
    assert_eq!(kinds, [(Some(false), Some(Protocol::Nx)), (Some(true), None)]);
    assert!(settings.web && settings.routes.iter().all(|route| route.origins.is_empty()));
}

#[test]
fn routes_that_no_request_reaches_are_reported() {
    let findings = findings_in(
        "origin = 'http://last'\n[[route]]\npath = '/a'\norigin = 'http://a'\n[[route]]\npath = '/a/b'\norigin = 'http://b'\n\
         [[route]]\norigin = 'http://c'\n",
    );
    assert_eq!(findings.len(), 2, "{findings:?}");
    assert!(
        findings[0].starts_with("1:10: warning: ") && findings[0].contains("line 8"),
        "{findings:?}"
    );
    assert!(
        findings[1].starts_with("5:1: warning: ") && findings[1].contains("line 2"),
        "{findings:?}"
    );
}

#[test]
fn settings_of_a_cluster_keep_no_other_node_from_starting() {
    for (text, is_usable) in [
        ("cluster_listen = 1", true),
        ("cluster = false\ncluster_listen = 1", true),
        ("cluster = true\ncluster_listen = 1", false),
    ] {
        let file = ConfigFile::from_text(text);
        assert_eq!(
            (file.findings.len(), file.combined_error().is_none()),
            (1, is_usable),
            "{text}"
        );
    }
}

#[test]
fn a_flag_replaces_an_origin_and_all_doubts_about_it() {
    let mut file = ConfigFile::from_text(
        "origin = ['./no such folder', 'http://a']\n[[route]]\norigin = 'http://b'",
    );
    assert_eq!(file.findings.len(), 2, "{:?}", file.findings);
    file.drop_overridden_findings(&toml::toml! { origin = ["http://c"] });
    assert_eq!(file.findings, []);
}

#[test]
fn a_flag_replaces_a_wrong_value_but_no_wrong_key() {
    let mut file = ConfigFile::from_text("size = \"1XB\"\nttl = \"1x\"");
    file.drop_overridden_findings(&toml::toml! { size = "1GiB" });
    assert_eq!(file.findings.len(), 1);
    let refusal = file.combined_error().expect("ttl is wrong");
    let source = std::error::Error::source(&refusal).map(ToString::to_string);
    assert!(source.is_some_and(|fault| fault.contains(":2:7: ttl: ")));
    assert!(
        ConfigFile::from_text("size = \"1XB\"").ensure_usable().is_ok(),
        "a flag may replace it"
    );
    assert!(ConfigFile::from_text("sise = 1").ensure_usable().is_err());
}

#[test]
fn tokens_say_what_they_allow_and_where() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("ci.token");
    std::fs::write(&file, "s3cret\n").expect("written");
    let name = file.display();
    let file = ConfigFile::from_text(&format!(
        "private = '/builds/'\n[[token]]\nfile = '{name}'\npath = ['/builds/', '/größe/']\naccess = 'write'\n\
         [[token]]\nfile = '{name}'\naccess = 'read'\n"
    ));
    assert_eq!(file.findings, []);
    let typed = toml::to_string(&file.more_options).expect("TOML");
    assert!(typed.contains("[[token]]") && !typed.contains("s3cret"), "{typed}");
    let more = file.more_options.settings().expect("good");
    let [first, second] = &more.tokens[..] else { panic!("{more:?}") };
    assert_eq!((first.access, first.paths.len()), (TokenAccess::Write, 2));
    assert_eq!((second.access, second.secret.expose()), (TokenAccess::Read, "s3cret"));
    for (line, place, words) in [
        ("", "1:1", "warning: the token ci has no key access"),
        ("access = 'all'", "3:10", "\"write\""),
        ("path = 'builds'", "3:8", "\"/builds\""),
        ("path = []", "3:8", "add one"),
        ("path = '/'\naccess = 'admin'", "3:8", "whole node"),
        ("secret = 's3cret'", "3:1", "\"file\""),
        ("size = 1", "3:1", "setting of the node"),
        ("access = 'read'", "1:1", "warning: this token allows nothing"),
    ] {
        let findings = findings_in(&format!("[[token]]\nfile = '{name}'\n{line}\n"));
        assert!(
            findings.len() == 1 && findings[0].starts_with(&format!("{place}: ")),
            "{line}: {findings:?}"
        );
        assert!(findings[0].contains(words), "{line}: {findings:?}");
    }
    for (text, place, words) in [
        ("[[token]]\n", "1:1", "has no file"),
        ("[token]\nfile = 'a'", "1:2", "two brackets"),
        ("[[token]]\nfile = '/no/such/file'", "2:8", "cannot be read"),
    ] {
        let findings = findings_in(text);
        assert!(
            findings.len() == 1 && findings[0].starts_with(&format!("{place}: ")),
            "{text}: {findings:?}"
        );
        assert!(findings[0].contains(words), "{text}: {findings:?}");
    }
}
