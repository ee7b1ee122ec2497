//! Paths and headers of a hostile client, and documents of a hostile origin: no preset panics, and no search depends on the split.
//!
//! The input has a line with the target, a line with the value of all headers, and the document. For Git LFS, the document is both the
//! client's batch and the service's answer.
#![no_main]
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use libfuzzer_sys::fuzz_target;
use serde_json::Value;
use straightway_mirrors::{
    Client, HubRepository, HubRequest, IndexEntry, LfsBatch, LfsBatchResponse, LfsObject,
    ListedFile, ListingScanner, Origin, PRESETS, Preset, ReadOnlyPost, XetFile, XetRequest,
    announce_xet,
};

const HEADERS: [&str; 8] = [
    "etag",
    "docker-content-digest",
    "x-checksum-sha1",
    "x-repo-commit",
    "x-xet-hash",
    "content-range",
    "content-length",
    "link",
];
const ORIGINS: [Origin<'_>; 2] = [
    Origin { host: "registry-1.docker.io", path: "" },
    Origin { host: "index.example", path: "/a/+simple/" },
];

fn run(
    preset: &dyn Preset,
    index: &str,
    path: &str,
    document: &[u8],
    step: usize,
    entry: &mut IndexEntry,
) {
    let search = preset.family().search_in(index, path, &format!("/{path}"));
    let Some((search, mut reader)) = search.zip(preset.family().index_reader(index)) else {
        return;
    };
    document.chunks(step).for_each(|piece| reader.feed(piece));
    search.run(&reader.finish().expect("a short document"), entry);
}

fn search(preset: &dyn Preset, path: &str, document: &[u8], step: usize) -> IndexEntry {
    let mut entry = IndexEntry::default();
    for index in preset.family().index_paths(path) {
        run(preset, &index.path, path, document, step, &mut entry);
    }
    entry
}

/// The document is a page of a list, a description, and the body of a `POST`.
fn answer_from_list(request: HubRequest, head: &HeaderMap, document: &[u8]) {
    let request = request.clone().with_body(document).unwrap_or(request);
    let repository = &request.repository;
    let commit = "0".repeat(40);
    drop(ListedFile::parse_page(document));
    HubRepository::commit_in(document, &request.revision);
    let list = format!("{}/tree/{commit}?", repository.api_path());
    assert!(repository.next_page(&commit, head).is_none_or(|next| next.starts_with(&list)));
    let mut search = ListingScanner::new(&request, &commit);
    if search.feed(document).is_ok() {
        let answer = search.finish().into_body();
        assert!(answer.is_empty() || serde_json::from_str::<Value>(&answer).is_ok());
    }
}

/// The document is a page of a list. It is also the length of a file, because the value of the headers has to be its tag.
fn read_xet(client: &Client<'_>, query: Option<&str>, headers: &HeaderMap, document: &[u8]) {
    let hash = client.authorization.and_then(|value| value.to_str().ok());
    match XetRequest::of(client.path, query) {
        Some(XetRequest::FileToken(target)) => assert!(target.starts_with(client.path)),
        Some(XetRequest::RevisionToken(revision)) => {
            let files = format!("{}{}/", revision.repository.files_path(), revision.name);
            for (path, _) in [None, hash].into_iter().flat_map(|hash| revision.find(document, hash))
            {
                assert!(path.strip_prefix(&files).is_some_and(|file| !file.contains(['?', '#'])));
            }
        }
        Some(XetRequest::Term(term, token)) => {
            let target = XetRequest::term_target(term, token);
            let (path, query) = target.split_once('?').unwrap();
            assert_eq!(XetRequest::of(path, Some(query)), Some(XetRequest::Term(term, token)));
        }
        Some(XetRequest::Reconstruction(_)) | None => {}
    }
    let mut head = Response::new(());
    *head.headers_mut() = headers.clone();
    if let Some(len) = str::from_utf8(document).ok().and_then(|len| len.trim().parse().ok()) {
        head.headers_mut().insert("x-linked-size", len);
    }
    if let Some(XetFile { layout, .. }) = XetFile::of(client.path, head.headers()) {
        let len = layout.file_bytes();
        let last = layout.count() - 1;
        assert!(layout.bytes(last).end == len && layout.bytes(u64::MAX).is_empty());
        let text: String = layout.reconstruction(&(len - 1..len), 0, |_| String::new()).collect();
        let listed: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(listed["terms"][0]["unpacked_length"], len - layout.bytes(last).start);
    }
    announce_xet(client, &mut head, 0);
}

fn read_lfs(client: &Client<'_>, document: &[u8]) {
    let hub = straightway_mirrors::find_preset("huggingface").unwrap();
    if let Some(post @ ReadOnlyPost::LfsBatch(repository)) = hub.read_only_post(client.path) {
        assert_eq!(hub.read_only_post(&LfsBatch::path(repository)), Some(post));
    }
    let object = LfsObject::of(client.path);
    let links = LfsBatchResponse::of(document);
    if let Some(((_, object), links)) = object.as_ref().zip(links.as_ref())
        && let Err(status) = links.link(&object.oid)
    {
        assert!(status.as_u16() >= 400);
    }
    let of_path = object.map(|(_, object)| LfsBatch::for_object(object));
    for batch in of_path.into_iter().chain(LfsBatch::parse_download(document)) {
        // The service must not read an upload in the batch that the node sends on.
        assert!(LfsBatch::parse_download(batch.to_json().as_bytes()).is_some());
        let login = client.authorization.and_then(|value| value.to_str().ok());
        let answer = batch.build_response(links.as_ref(), false, ("a/b", login));
        let answer: Value = serde_json::from_str(&answer).unwrap();
        let objects = answer["objects"].as_array().unwrap();
        assert_eq!(objects.len(), batch.count());
        // A link of the service may hold the route's credentials.
        let mut hrefs =
            objects.iter().flat_map(|object| object["actions"]["download"]["href"].as_str());
        assert!(
            hrefs
                .all(|href| LfsObject::of(href).is_some_and(|(repository, _)| repository == "a/b"))
        );
        let answer = batch.build_response(links.as_ref(), true, (client.target, login));
        assert!(serde_json::from_str::<Value>(&answer).is_ok());
    }
}

/// Searches the document as each kind of index that a client may have got.
fn search_in(preset: &dyn Preset, path: &str, document: &[u8], step: usize) -> [IndexEntry; 3] {
    ["InRelease", "Packages", "Packages.gz"].map(|index| {
        let mut entry = IndexEntry::default();
        run(preset, index, path, document, step, &mut entry);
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
        node_login: None,
        node: "http://node",
    };
    read_xet(&client, query, &headers, document);
    read_lfs(&client, document);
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
        assert!(
            preset
                .members("a/InRelease", document)
                .iter()
                .all(|member| !member.path.contains(".."))
        );
        preset.locate_at_origin(path, query, ORIGINS[1]);
        preset.ties(path);
        for subject in preset.other_subjects(&preset.locate(path, query, ORIGINS[1])) {
            preset.other_names(&subject.repository);
        }
        preset.version_keys(path);
        let list = preset.family().release_rules().and_then(|rules| rules.version_list(path));
        drop(list.map(|list| list.filter(path, document, |version| version.len() % 2 == 0)));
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
