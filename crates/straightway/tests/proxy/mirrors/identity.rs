//! A resource is stored and purged once, however clients spell it.
use super::node::{ALWAYS_ASKS, Mirror, login};
use super::site::{Site, link_on, page};
use crate::origins::Reply;
use crate::origins::service::{ANN, BOB};

const WHEEL: &str = "/bucket/a-1-py3-none-any.whl";

#[test]
fn all_spellings_share_a_response_and_its_purge() {
    let site = Site::start();
    let host = site.origin.address;
    let cases = [
        ("apt", "/a_1+b~c_all.deb", ["/./a_1%2bb%7ec_all.deb", "/a_1%2Bb~c_all.deb"]),
        ("npm", "/@s/a", ["/@s%2fa", "/%40s%2Fa"]),
        ("pypi", "/simple/a-b/", ["/simple/a-b/", "/simple/A_b"]),
        ("go", "/!a/@v/list", ["/%21a/@v/list", &*format!("/-/{host}/!a/@v/list")]),
        (
            "huggingface",
            "/api/models/o/m",
            ["/api/models/o/m?b=1&a=2", "/api/models/o/m?a=2&b=%31"],
        ),
    ]
    .map(|(kind, path, spellings)| (kind, path, spellings.map(str::to_owned)));
    let routes: String = cases.iter().map(|(kind, ..)| site.route(kind)).collect();
    let mirror = Mirror::start(&routes, &["--size", "64MiB"]);
    for (kind, path, [first, second]) in cases {
        let [one, other] = [&first, &second].map(|spelled| format!("/{kind}{spelled}"));
        site.put(path, "old");
        assert_eq!(mirror.text(&one, &[]), "old");
        assert!(site.origin.lines().contains(&format!("GET {first}")), "{first} is sent as it is");
        site.put(path, "new");
        assert_eq!(mirror.text(&other, &[]), "old", "{other}");
        assert_eq!(mirror.request("PURGE", &other, &[]).status, 200);
        assert_eq!(mirror.text(&one, &[]), "new", "{one}");
    }
}

#[test]
fn a_response_under_the_key_of_a_spelling_is_found_and_purged() {
    let site = Site::start();
    // A plain route has the keys that mirrors had.
    let plain = format!("[[route]]\npath = '/old/'\norigin = '{}/'\nttl = '1h'", site.origin.url());
    let mirror = site.mirror("apt", &plain);
    site.put("/a_1+b_all.deb", "old");
    mirror.text("/old/a_1%2bb_all.deb", &[]);
    site.put("/a_1+b_all.deb", "new");
    assert_eq!(mirror.text("/old/a_1%2bb_all.deb", &[]), "old");
    assert_eq!(mirror.text("/apt/a_1%2bb_all.deb", &[]), "old");
    mirror.request("PURGE", "/apt/a_1%2bb_all.deb", &[]);
    assert_eq!(mirror.text("/apt/a_1%2bb_all.deb", &[]), "new");
}

#[test]
fn a_404_of_a_bucket_for_a_plus_sign_does_not_hide_the_file() {
    let site = Site::start();
    site.put("/a_1+b_all.deb", "deb");
    site.origin.answers("/a_1+b_all.deb", [Reply::status(404)]);
    let mirror = site.mirror("apt", "");
    assert_eq!(mirror.get("/apt/a_1+b_all.deb", &[]).status, 404);
    assert_eq!(mirror.text("/apt/a_1%2bb_all.deb", &[]), "deb");
}

#[test]
fn an_error_for_an_unusual_spelling_does_not_hide_the_resource() {
    let site = Site::start();
    let routes = ["npm", "apt", "go"].map(|kind| site.route(kind)).concat();
    let mirror = Mirror::start(&routes, &["--size", "64MiB"]);
    for (kind, odd, usual) in [
        ("npm", "/@s/a", "/@s%2fa"),
        ("npm", "/%40s%2Fb", "/@s%2fb"),
        ("apt", "/./Release", "/Release"),
        ("go", "/!a/@v/list", "/%21a/@v/list"),
    ] {
        site.origin.decides(usual, |_| Reply::ok("found"));
        for path in [odd, usual] {
            assert_eq!(mirror.text(&format!("/{kind}{path}"), &[]), "found", "{path}");
        }
    }
    assert_eq!(mirror.get("/npm/@s%2Fabsent", &[]).status, 404);
    assert_eq!(site.requests("absent"), 1, "the usual spelling is asked for once");
}

#[test]
fn links_that_are_signed_anew_share_a_file_that_no_other_link_opens() {
    let index = Site::start();
    let bucket = Site::start();
    let keys = format!("{ALWAYS_ASKS}allow_hosts = ['{}']", bucket.origin.address);
    let mirror = index.mirror("pypi", &keys);
    bucket.put(WHEEL, "wheel");
    let mut links = Vec::new();
    for (signature, user) in [(1, ANN), (2, ANN), (3, BOB)] {
        let url = format!("{}{WHEEL}?Signature={signature}", bucket.origin.url());
        index.put("/simple/a/", &page(&url, "wheel"));
        links.push(link_on(&mirror, "/pypi/simple/a/", &[&login(user)]));
        assert_eq!(mirror.text(links.last().unwrap(), &[&login(user)]), "wheel");
    }
    // The storage has to honour a link of each login once.
    assert_eq!(
        bucket.origin.lines(),
        [1, 3].map(|number| format!("GET {WHEEL}?Signature={number}"))
    );
    bucket.origin.otherwise(|_| Reply::status(403));
    assert_eq!(mirror.text(&links[0], &[&login(ANN)]), "wheel");
    let (bare, _) = links[0].split_once('?').unwrap();
    for guessed in [bare.to_owned(), format!("{bare}?Signature=9")] {
        assert_eq!(mirror.get(&guessed, &[]).status, 403);
        assert_eq!(mirror.get(&guessed, &[&login(ANN)]).status, 403);
    }
    mirror.request("PURGE", &links[1], &[]);
    assert_eq!(mirror.get(&links[1], &[&login(ANN)]).status, 403);
}

#[test]
fn a_name_with_a_dot_is_no_host_unless_the_mirror_serves_it() {
    let site = Site::start();
    let other = Site::start();
    site.put("/v2/jane.doe/app/tags/list", "{}");
    other.put("/v2/jane/tiny/tags/list", "{ }");
    let mirror = site.mirror("docker", &format!("allow_hosts = ['{}']", other.origin.address));
    assert_eq!(mirror.text("/v2/jane.doe/app/tags/list", &[]), "{}");
    assert_eq!(mirror.get("/v2/app/tags/list?ns=jane.doe", &[]).status, 404);
    let packed = other.origin.address.to_string().replace('.', "_").replace(':', "-");
    assert_eq!(mirror.text(&format!("/v2/_{packed}__jane/tiny/tags/list"), &[]), "{ }");
    assert_eq!(site.origin.lines().len(), 1);
}

#[test]
fn a_private_path_holds_for_every_spelling_that_the_service_takes() {
    let site = Site::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    // The password in `ANN`.
    std::fs::write(&file, "a").unwrap();
    let text = format!(
        "private = ['/huggingface/Corp/', '/pypi/simple/a-b/']\n[[token]]\nfile = '{}'\naccess = 'read'\n{}{}",
        file.path().display(),
        site.route("huggingface"),
        site.route("pypi"),
    );
    let mirror = Mirror::start(&text, &["--size", "64MiB"]);
    for path in ["/huggingface/cORP/m/resolve/main/a", "/pypi/simple/A.b"] {
        assert_eq!(mirror.get(path, &[]).status, 401, "{path}");
        assert_eq!(mirror.get(path, &[&login(ANN)]).status, 404, "{path}");
    }
}
