//! Paths and headers of a hostile client, and documents of a hostile origin: no preset panics, and no search depends on the split.
//!
//! The input has a line with the target, a line with the value of all headers, and the document.
#![no_main]
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use libfuzzer_sys::fuzz_target;
use straightway_mirrors::{
    Client, Entry, HubRepository, HubRequest, ListSearch, Origin, PRESETS, Preset,
};

const HEADERS: [&str; 6] =
    ["etag", "docker-content-digest", "x-checksum-sha1", "content-range", "content-length", "link"];
const ORIGINS: [Origin<'_>; 2] = [
    Origin { host: "registry-1.docker.io", path: "" },
    Origin { host: "index.example", path: "/a/+simple/" },
];

fn search(preset: &dyn Preset, path: &str, document: &[u8], step: usize) -> Entry {
    let mut entry = Entry::default();
    for mut lookup in preset.lookups(path, &format!("/{path}")) {
        document.chunks(step).for_each(|piece| lookup.search.feed(piece));
        lookup.search.finish(&mut entry);
    }
    entry
}

/// The document is a page of a list, a description, and the body of a `POST`.
fn answer_from_list(request: HubRequest, head: &HeaderMap, document: &[u8]) {
    let request = request.clone().with_body(document).unwrap_or(request);
    let (repository, commit) = (&request.repository, "0".repeat(40));
    HubRepository::commit_in(document, &request.revision);
    let list = format!("{}/tree/{commit}?", repository.api_path());
    assert!(repository.next_page(&commit, head).is_none_or(|next| next.starts_with(&list)));
    let mut search = ListSearch::new(&request, &commit);
    if search.feed(document).is_ok() {
        let answer = search.finish().into_body();
        assert!(answer.is_empty() || serde_json::from_str::<serde_json::Value>(&answer).is_ok());
    }
}

/// Searches the document as each kind of index that a client may have got.
fn search_in(preset: &dyn Preset, path: &str, document: &[u8], step: usize) -> [Entry; 3] {
    ["InRelease", "Packages", "Packages.gz"].map(|index| {
        let mut entry = Entry::default();
        if let Some(mut search) = preset.search_in(index, path, &format!("/{path}")) {
            document.chunks(step).for_each(|piece| search.feed(piece));
            search.finish(&mut entry);
        }
        entry
    })
}

fuzz_target!(|data: &[u8]| {
    let mut lines = data.splitn(3, |byte| *byte == b'\n');
    let target = String::from_utf8_lossy(lines.next().unwrap_or_default());
    let value = lines.next().and_then(|line| HeaderValue::from_bytes(line).ok());
    let document = lines.next().unwrap_or_default();
    let (path, query) =
        target.split_once('?').map_or((&*target, None), |(path, query)| (path, Some(query)));
    let headers: HeaderMap = HEADERS
        .into_iter()
        .filter_map(|name| Some((HeaderName::from_static(name), value.clone()?)))
        .collect();
    let client = Client {
        method: &Method::GET,
        path,
        target: &target,
        authorization: value.as_ref(),
        has_node_token: false,
        node: "http://node",
    };
    for preset in PRESETS {
        for origin in ORIGINS {
            let place = preset.locate(path, query, origin);
            if let Some(request) = HubRequest::of(preset, &place) {
                answer_from_list(request, &headers, document);
            }
            let path = place.path;
            let scope = preset.classify(&path, "").and_then(|resource| resource.scope);
            // A path must not widen what the node's token allows.
            assert!(scope.is_none_or(|scope| scope.split([':', ',', ' ', '&']).count() == 3));
            assert_eq!(
                search(preset, &path, document, 3),
                search(preset, &path, document, usize::MAX)
            );
        }
        // Damaged gzip ends a search at a place that depends on the pieces.
        assert_eq!(
            search_in(preset, path, document, 3)[..2],
            search_in(preset, path, document, usize::MAX)[..2]
        );
        assert!(preset.identity(path).is_none_or(|usual| usual != path));
        assert!(preset.members("a/InRelease", document).iter().all(|own| !own.path.contains("..")));
        preset.locate_at_origin(path, query, ORIGINS[1]);
        preset.ties(path);
        preset.changed_by(path);
        preset.with_login(document, true);
        if let Some(digest) = preset.promised_digest(&headers) {
            preset.lasting_path(path, &digest);
            assert_eq!(digest.to_string().parse(), Ok(digest));
        }
        preset.answer(&client);
        preset.credentials(&client);
        let mut head = Response::new(());
        *head.headers_mut() = headers.clone();
        preset.finish(&client, &mut head);
    }
});
