//! Which refused files of Python stay listed.
use serde_json::json;

use super::registry::JSON;
use super::{WEEK, ask, route};
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};

#[test]
fn a_refused_file_is_listed_as_yanked_unless_a_client_would_get_it_or_fail_on_it() {
    let [old, young] = ["2020-01-01T00:00:00Z", "2990-01-01T00:00:00Z"];
    let other_host = Origin::start();
    // With whether each is yanked, if it is listed.
    let files = [
        ("/demo-1.0.tar.gz".to_owned(), old, Some(false)),
        ("/demo-1.0.0-py3-none-any.whl".to_owned(), young, None),
        ("/demo-2.0-py3-none-any.whl".to_owned(), old, Some(false)),
        ("/demo-2.0.tar.gz".to_owned(), young, Some(true)),
        ("/demo-3.0-py3-none-any.whl".to_owned(), young, Some(true)),
        (format!("{}/demo-4.0.tar.gz", other_host.url()), old, Some(false)),
        (format!("{}/demo-5.0.tar.gz", other_host.url()), young, None),
        (format!("//{}/demo-6.0.tar.gz", other_host.address), young, None),
    ];
    let offered = files.clone();
    let service = Origin::answering(move |asked| {
        if asked.field("accept").unwrap().contains(JSON) {
            let files = offered
                .iter()
                .map(|(url, time, _)| json!({ "url": url, "hashes": {}, "upload-time": time }));
            Reply::ok(json!({ "name": "demo", "files": files.collect::<Vec<_>>() }).to_string())
                .with(format!("content-type: {JSON}"))
        } else {
            let links = offered.iter().map(|(url, ..)| ["<a href=\"", url, "\">a</a>"].concat());
            Reply::ok(links.collect::<String>()).with("content-type: text/html")
        }
    });
    let site = Site::connected(&route("pypi", &service, WEEK));
    for (accept, separator) in [(JSON, "},{"), ("text/html", "<a ")] {
        let page = ask(&site, "/pypi/simple/demo/", &[("accept", accept)]);
        for (url, _, expected) in &files {
            let name = url.rsplit('/').next().unwrap();
            let entry = page.text().split(separator).find(|entry| entry.contains(name));
            assert_eq!(
                entry.map(|entry| entry.contains("yanked")),
                *expected,
                "{name}: {}",
                page.text()
            );
        }
    }
}
