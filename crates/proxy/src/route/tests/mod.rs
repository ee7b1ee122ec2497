//! Table tests and property tests of how requests are routed.
use proptest::prelude::*;

use straightway_caching::invalidated_uris;

use super::*;
use crate::route::{HostPattern, QueryRule};

fn route(host: Option<HostPattern>, path: &str, origins: &[&str]) -> RouteSettings {
    let origins = origins.iter().map(|text| text.parse().expect("an origin")).collect();
    RouteSettings { host, path: path.into(), ..RouteSettings::new(origins) }
}

/// Which route a request goes to, by its place in the list.
fn chosen(routes: &Routes, host: &str, path: &str) -> Result<Option<usize>, AmbiguousPath> {
    let place = |found: &Arc<Route>| routes.all.iter().position(|route| Arc::ptr_eq(route, found));
    routes.choose(host, path).map(|found| found.and_then(place))
}

#[test]
fn the_first_route_that_fits_takes_the_request() {
    let routes = Routes::new(vec![
        route("a.example".parse().ok(), "/pool/", &["http://one"]),
        route("*.example".parse().ok(), "", &["http://two"]),
        route(None, "/files", &["http://three"]),
    ]);
    for (host, path, expected) in [
        ("a.example", "/pool/x", Some(0)),
        ("A.Example.:8080", "/pool/x", Some(0)),
        ("a.example", "/pool", Some(1)),
        ("a.example", "/Pool/x", Some(1)),
        ("b.c.EXAMPLE", "/pool/x", Some(1)),
        ("example", "/pool/x", None),
        (".example", "/pool/x", None),
        ("", "/files", Some(2)),
        ("[::1]:80", "/files.txt", Some(2)),
        ("notexample", "/", None),
    ] {
        assert_eq!(chosen(&routes, host, path), Ok(expected), "{host}{path}");
    }
}

#[test]
fn a_path_that_an_origin_may_take_for_another_routes_goes_nowhere() {
    let routes = Routes::new(vec![
        route(None, "/public/", &["http://one"]),
        route(None, "/private/", &["http://two"]),
        route(None, "/moved/", &["http://three/base/"]),
        route(None, "/files/", &["/srv/files"]),
    ]);
    for (path, expected) in [
        ("/public/./a/../b", Ok(Some(0))),
        ("/public/a%2Fb%20c//d", Ok(Some(0))),
        ("/public/../private/x", Err(AmbiguousPath)),
        ("/public/%2e%2E/private/x", Err(AmbiguousPath)),
        ("/public/..%2fprivate/x", Err(AmbiguousPath)),
        ("/public/..\\private/x", Err(AmbiguousPath)),
        ("/public/..;a/private/x", Err(AmbiguousPath)),
        ("/public/../x", Err(AmbiguousPath)),
        ("/%70ublic/x", Err(AmbiguousPath)),
        ("//private/x", Err(AmbiguousPath)),
        ("/x/../y", Ok(None)),
        // The same route by either reading, but another folder of its origin.
        ("/moved/x/../y", Ok(Some(2))),
        ("/moved/../moved/y", Err(AmbiguousPath)),
        ("/files/x/../y", Ok(Some(3))),
        ("/files/../files/y", Err(AmbiguousPath)),
    ] {
        assert_eq!(chosen(&routes, "", path), expected, "{path}");
    }
    let all = |origin| Routes::new(vec![route(None, "", &[origin])]);
    assert_eq!(chosen(&all("http://one"), "", "/../x"), Ok(Some(0)), "as the client sent it");
    assert_eq!(chosen(&all("http://one/base"), "", "/../x"), Err(AmbiguousPath));
    assert_eq!(chosen(&all("/srv/files"), "", "/a/%2e./%2e./x"), Err(AmbiguousPath));
}

#[test]
fn a_file_of_an_origin_has_no_second_name_and_no_neighbour() {
    for (path, origin, asked, is_taken) in [
        ("/files", "/srv/files", "/files", true),
        ("/files", "/srv/files", "/files/secret", true),
        ("/files", "/srv/files", "/filessecret", false),
        ("/app", "http://a/", "/appsecret", false),
        ("/app", "http://a/", "/app;x/secret", false),
        ("/app", "http://a/", "/app/a/../b", true),
        ("/app", "http://a", "/apple", true),
        ("/pool", "http://a/pub/", "/pool-internal", false),
        ("/pool", "http://a/pool/", "/pool-internal", false),
        ("/pool", "http://a/pool2/", "/pool/../pool2-internal", false),
        ("/p", "http://a/pub/", "/p%2fa/../pub-internal", false),
        ("/s", "http://a/", "/s/../secret", false),
        ("", "http://a/base/", "/../base/secret", false),
        ("", "http://a/base/", "*", true),
        ("", "http://a/", "/../x", true),
        ("/@scope", "http://a", "/@scope%2fname", true),
        ("/@scope", "http://a/npm/@scope", "/@scope%2fname", true),
        ("/@scope", "http://a/npm/@scope", "/@scope%2Fname", true),
    ] {
        let routes = Routes::new(vec![route(None, path, &[origin])]);
        let expected = if is_taken { Ok(Some(0)) } else { Err(AmbiguousPath) };
        assert_eq!(chosen(&routes, "", asked), expected, "{path} {origin} {asked}");
    }
}

#[test]
fn the_path_of_an_origin_takes_the_place_of_the_routes() {
    for (path, origin, asked, expected) in [
        ("/pool/", "http://a", "/pool/x", "http://a/pool/x"),
        ("/pool/", "http://a/", "/pool/x", "http://a/x"),
        ("/pool/", "http://a/base/", "/pool/x", "http://a/base/x"),
        ("/pool/", "http://a/base", "/pool/x", "http://a/base/x"),
        ("/pool", "http://a/base/", "/pool/x", "http://a/base/x"),
        ("/pool", "http://a/base/", "/pool", "http://a/base"),
        ("/@a", "http://a/npm/@a", "/@a%2fb", "http://a/npm/@a%2fb"),
        ("/pool", "http://a/", "/pool/x", "http://a/x"),
        ("/pool", "http://a/", "/pool", "http://a/"),
        ("", "http://a/base/", "/x", "http://a/base/x"),
        ("", "http://a/base", "/", "http://a/base/"),
        ("", "https://A:443/", "/X%3F?y=%20", "https://a/X%3F?y=%20"),
        ("/pool/", "/srv/my files%", "/pool/x%20y?z", "file:///srv/my%20files%25/x%20y?z"),
        ("", "/srv/files/", "/", "file:///srv/files/"),
        ("", "/", "/x", "file:///x"),
    ] {
        let route = Route::new(route(None, path, &[origin]));
        let target = route.target("client.example", &asked.parse().expect("a URI"));
        assert_eq!(target.key, expected, "{path} {origin} {asked}");
        assert!(target.key.ends_with(target.path_and_query.as_str()), "{target:?}");
    }
}

#[test]
fn each_origin_is_asked_below_its_own_path_and_under_its_own_name() {
    let origins = ["http://a/x/", "https://b:8443", "/srv/files", "http://c/"];
    let asked: Uri = "http://node/pool/y?z".parse().expect("a URI");
    let mut settings = route(None, "/pool/", &origins);
    let sent = |settings: &RouteSettings| {
        let route = Route::new(settings.clone());
        let target = route.target("Node.example:80", &asked);
        let at = |index| {
            let host = route.host_at(index, &target.host);
            format!(
                "{} {}",
                host.to_str().expect("text"),
                route.path_at(index, &target.path_and_query)
            )
        };
        (target.key, [at(0), at(1), at(2), at(3)])
    };
    let (key, asked) = sent(&settings);
    assert_eq!(key, "http://a/x/y?z");
    assert_eq!(asked, ["a /x/y?z", "b:8443 /pool/y?z", " /y?z", "c /y?z"]);
    settings.host_header = HostHeader::Client;
    assert_eq!(sent(&settings).0, "http://a@node.example/x/y?z");
    assert_eq!(sent(&settings).1[1], "node.example /pool/y?z");
    settings.host_header = HostHeader::Fixed(HeaderValue::from_static("Name:80"));
    assert_eq!(sent(&settings).0, "http://a@name/x/y?z");
    assert_eq!(sent(&settings).1[1], "Name:80 /pool/y?z");
    settings.host_header = HostHeader::Fixed(HeaderValue::from_static("A:80"));
    assert_eq!(sent(&settings).0, "http://a/x/y?z", "as without a fixed host");
}

#[test]
fn routes_to_different_origins_never_share_a_key() {
    let hosts = [
        HostHeader::Origin,
        HostHeader::Client,
        HostHeader::Fixed(HeaderValue::from_static("site.example")),
    ];
    let mut keys = std::collections::HashMap::new();
    for origin in ["http://api:3000/", "http://web:4000/", "http://[::1]:3000/"] {
        for host_header in &hosts {
            let settings =
                RouteSettings { host_header: host_header.clone(), ..route(None, "/a/", &[origin]) };
            let route = Route::new(settings);
            for client in
                ["site.example", "api:3000", "web:4000", "[::1]:3000", "api:3000@web:4000", ""]
            {
                let target = route.target(client, &Uri::from_static("/a/x"));
                let before = keys.insert(target.key, origin);
                assert!(before.is_none_or(|before| before == origin), "{origin} {client}");
            }
        }
    }
}

#[test]
fn a_change_invalidates_the_keys_of_the_urls_that_its_response_names() {
    for (origin, host_header) in [
        ("http://api:3000/", HostHeader::Client),
        ("http://[::1]:3000/", HostHeader::Client),
        ("http://[::1]:3000/", HostHeader::Fixed(HeaderValue::from_static("site.example:81"))),
        ("http://site.example:81/", HostHeader::Origin),
    ] {
        let route = Route::new(RouteSettings { host_header, ..route(None, "/", &[origin]) });
        let key = |path: &'static str| route.target("Site.example:81", &Uri::from_static(path)).key;
        let request = http::Request::post(key("/list")).body(()).expect("the key is a URL");
        let location = "http://site.example:81/list/7";
        let response =
            http::Response::builder().header("location", location).body(()).expect("a head");
        let uris = invalidated_uris(&(&request).into(), &(&response).into());
        assert_eq!(uris, [key("/list").as_str(), &key("/list/7")]);
    }
}

#[test]
fn a_long_key_ends_with_a_digest() {
    let route = Route::new(route(None, "", &["http://a"]));
    let target = |len: usize, end: &str| {
        let asked = format!("/{}{end}", "é".repeat(len / 2));
        let target = route.target("", &asked.parse().expect("a URI"));
        assert_eq!(target.path_and_query.as_str(), asked);
        target.key
    };
    let longest = MAX_KEY_BYTES - "http://a/".len();
    assert!(!target(longest - 1, "").contains('#'));
    let one = target(9_000, "?1");
    let other = target(9_000, "?2");
    assert!(one.len() <= MAX_KEY_BYTES && one != other && one[..1801] == other[..1801], "{one}");
}

#[test]
fn an_invalid_host_does_not_reach_the_key() {
    let settings =
        RouteSettings { host_header: HostHeader::Client, ..route(None, "", &["https://own:8443"]) };
    let route = Route::new(settings);
    for (host, expected) in [
        ("a.example/secret", "own:8443"),
        ("a@b", "own:8443"),
        ("", "own:8443"),
        ("[::1]:443", "[::1]"),
        ("A.example:80", "a.example:80"),
    ] {
        let target = route.target(host, &Uri::from_static("/x"));
        assert_eq!(target.key, format!("https://own:8443@{expected}/x"), "{host}");
        assert_eq!(target.host, expected);
    }
}

/// As RFC 3986 §5.2.4 has it, after one decoding: written down independently of what is tested.
fn resolved(path: &str) -> String {
    let decoded = percent_encoding::percent_decode_str(path).decode_utf8_lossy().into_owned();
    let mut input = decoded.as_str();
    let mut output = String::new();
    while !input.is_empty() {
        if let Some(rest) = input.strip_prefix("/./") {
            input = &input[input.len() - rest.len() - 1..];
        } else if input == "/." {
            input = "/";
        } else if input.starts_with("/../") || input == "/.." {
            input = if input == "/.." { "/" } else { &input[3..] };
            output.truncate(output.rfind('/').unwrap_or(0));
        } else {
            let end = input[1..].find('/').map_or(input.len(), |at| at + 1);
            output += &input[..end];
            input = &input[end..];
        }
    }
    output
}

fn path() -> impl Strategy<Value = String> {
    let part = prop::sample::select(vec![
        "a", "b", "c", ".", "..", "%2e", "%2f", "/", "/", "/", "%61", "\\", ";", "%",
    ]);
    prop::collection::vec(part, 0..10).prop_map(|parts| format!("/{}", parts.concat()))
}

proptest! {
    /// A request reaches only what its route is for, after the origin has resolved its path.
    #[test]
    fn no_path_leads_out_of_its_route(path in path()) {
        let routes = Routes::new(vec![
            route(None, "/a/", &["http://one/b/c/"]),
            route(None, "/b", &["http://two"]),
            route(None, "/", &["http://three/a"]),
        ]);
        if let Ok(place) = chosen(&routes, "", &path) {
            let meant = resolved(&path);
            let literally = routes.all.iter().position(|route| route.settings.takes("", &meant));
            prop_assert_eq!(place, literally, "{}", meant);
            let found = &routes.all[place.expect("one is for all")];
            let target = found.target("", &path.parse().expect("a URI"));
            let asked = resolved(target.path_and_query.path());
            prop_assert!(asked.starts_with(["/b/c/", "/b", "/a/"][place.unwrap_or(0)]), "{asked}");
        }
    }

    /// Requests with the same key ask the origin for the same.
    #[test]
    fn a_key_has_one_meaning(one in path(), other in path(), hosts in ("[aB:80]{0,4}", "[aB:80]{0,4}"), rule in 0..2) {
        let mut settings = route(None, "", &["http://one/b"]);
        settings.host_header = HostHeader::Client;
        settings.query = if rule == 0 { QueryRule::All } else { QueryRule::Ignore };
        let route = Route::new(settings);
        let one = route.target(&hosts.0, &one.parse().expect("a URI"));
        let other = route.target(&hosts.1, &other.parse().expect("a URI"));
        prop_assert_eq!(one.key == other.key, one == other);
    }
}
