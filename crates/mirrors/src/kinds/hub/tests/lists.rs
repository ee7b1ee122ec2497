//! The answers that the list of a commit's files gives, and the lists that give none.
use std::collections::BTreeSet;

use http::{HeaderMap, Response};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::{
    FileTable, HubRepository, HubRequest, ListError, ListingScanner, TableRow, UpstreamLocation,
    find_preset,
};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

fn read(target: &str) -> Option<HubRequest> {
    let (path, query) = target.split_once('?').map_or((target, None), |(a, b)| (a, Some(b.into())));
    HubRequest::of(
        find_preset("huggingface")?,
        &UpstreamLocation { host: None, path: path.into(), query },
    )
}

fn entry(kind: &str, path: &str) -> Value {
    json!({ "type": kind, "oid": "1".repeat(40), "size": path.len(), "path": path })
}

/// Returns the pages that the table selects for a request.
fn needed_pages(request: &HubRequest, entries: &[Value], page_len: usize) -> Vec<String> {
    let pages: Vec<_> = entries.chunks(page_len).map(|page| json!(page).to_string()).collect();
    let rows = pages
        .iter()
        .enumerate()
        .flat_map(|(index, page)| TableRow::parse_page(page.as_bytes(), index).unwrap());
    let indexes = FileTable::new(rows.collect()).pages_for(&request.question);
    indexes.into_iter().map(|index| pages[index].clone()).collect()
}

fn answer(request: &HubRequest, entries: &[Value], page_len: usize) -> Response<String> {
    let mut search = ListingScanner::new(request, COMMIT);
    for page in needed_pages(request, entries, page_len) {
        search.feed(page.as_bytes()).unwrap();
    }
    search.finish()
}

fn paths_in(answer: &Response<String>) -> BTreeSet<String> {
    let entries: Vec<Value> = serde_json::from_str(answer.body()).unwrap();
    entries.iter().map(|entry| entry["path"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn files_and_listings_of_one_repository_name_the_same_one() {
    for (api, files) in [
        ("api/models/org/demo", "org/demo/resolve/"),
        ("api/models/gpt2", "gpt2/resolve/"),
        ("api/datasets/org/tree", "datasets/org/tree/resolve/"),
        ("api/kernels/org/demo", "kernels/org/demo/resolve/"),
    ] {
        let ends = ["", "/refs", "/revision/main", "/tree/main/a%2Fb", "/paths-info/main"];
        for target in
            ends.map(|end| format!("{api}{end}")).into_iter().chain([format!("{files}main/a/b")])
        {
            let HubRequest { repository, revision, .. } = read(&target).unwrap();
            let found = [repository.api_path(), repository.files_path(), revision];
            assert_eq!(found, [api, files, "main"], "{target}");
        }
    }
    for target in
        ["api/models/org/demo/commits/main", "api/models/org/demo/tree/main?cursor=1", "org/demo"]
    {
        assert_eq!(read(target), None, "{target}");
    }
}

#[test]
fn a_large_file_is_described_by_its_sha256() {
    let mut large = entry("file", "a b");
    large["lfs"] = json!({ "oid": "2".repeat(64), "size": 3, "pointerSize": 134 });
    let ask = |target| answer(&read(target).unwrap(), &[large.clone()], 1);
    let head = ask("org/demo/resolve/main/a%20b");
    assert_eq!(head.headers()["etag"], format!("\"{}\"", "2".repeat(64)));
    assert_eq!(
        [&head.headers()["content-length"], &head.headers()["x-repo-commit"]],
        ["3", COMMIT]
    );
    let info: Value = serde_json::from_str(ask("api/models/org/demo?blobs=True").body()).unwrap();
    assert_eq!([&info["id"], &info["sha"]], ["org/demo", COMMIT]);
    assert_eq!(info["siblings"][0]["lfs"]["sha256"], "2".repeat(64));
    let refs = ask("api/models/org/demo/refs").into_body();
    assert_eq!(HubRepository::commit_in(refs.as_bytes(), "main"), Some((COMMIT.into(), false)));
    assert_eq!(HubRepository::commit_in(refs.as_bytes(), "other"), None);
}

#[test]
fn paths_info_reads_forms_and_json() {
    let entries = [entry("file", "a b"), entry("file", "c")];
    for body in ["paths=a+b&paths=x&expand=False", r#"{"paths":["a b","x"]}"#, r#"{"paths":"a b"}"#]
    {
        let request =
            read("api/models/org/demo/paths-info/main").unwrap().with_body(body.as_bytes());
        assert_eq!(paths_in(&answer(&request.unwrap(), &entries, 1)), ["a b".to_owned()].into());
    }
}

#[test]
fn the_next_page_is_always_one_of_the_same_list() {
    let repository = read("api/models/org/demo").unwrap().repository;
    let link = "<https://a.example/b>; rel=\"prev\", <https://a.example/api/whoami?cursor=2>; rel=\"next\"";
    let head = HeaderMap::from_iter([(http::header::LINK, link.parse().unwrap())]);
    let expected = format!("api/models/org/demo/tree/{COMMIT}?cursor=2");
    assert_eq!(repository.next_page(COMMIT, &head), Some(expected));
    assert_eq!(repository.next_page(COMMIT, &HeaderMap::new()), None);
}

#[test]
fn a_folder_needs_only_the_pages_of_its_entries() {
    let mut entries = vec![entry("directory", "a"), entry("file", "a0"), entry("file", "b/1")];
    entries.extend((0..50).map(|number| entry("file", &format!("a/{number}"))));
    for (end, pages) in [("", 2), ("/b?recursive=1", 1), ("/a", 50), ("/none", 0)] {
        let request = read(&format!("api/models/o/m/tree/main{end}")).unwrap();
        assert_eq!(needed_pages(&request, &entries, 1).len(), pages, "{end}");
    }
}

#[test]
fn malformed_lists_are_refused() {
    let request = read("api/models/org/demo/tree/main").unwrap();
    for page in ["", "{}", "[1]", "[] []", r#"[{"path":"a"}]"#, "<html>"] {
        let fed = ListingScanner::new(&request, COMMIT).feed(page.as_bytes());
        assert_eq!(fed, Err(ListError::Malformed), "{page}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn answers_agree_with_the_files_however_the_list_is_paged(
        files in prop::collection::btree_set("((a|ab|b\")/){0,2}[xy]", 1..12),
        folder in "(a|ab|b\")(/(a|x))?",
        page_len in 1..5_usize,
    ) {
        let folders: BTreeSet<_> =
            files.iter().flat_map(|path| path.match_indices('/').map(|(at, _)| path[..at].to_owned())).collect();
        let entries = folders.iter().map(|path| entry("directory", path));
        let entries: Vec<_> = entries.chain(files.iter().map(|path| entry("file", path))).collect();
        let ask = |target: String| answer(&read(&target).unwrap(), &entries, page_len);
        for is_recursive in [false, true] {
            let tree = ask(format!("api/models/o/m/tree/main/{}?recursive={is_recursive}", folder.replace('/', "%2F")));
            prop_assert_eq!(HubRequest::is_absent(tree.status(), tree.headers()), !folders.contains(&folder));
            let is_listed = |path: &&String| {
                let mut parents = std::path::Path::new(path).ancestors().skip(1);
                if is_recursive { parents.any(|parent| parent == &*folder) } else { parents.next().unwrap() == &*folder }
            };
            if tree.status() == 200 {
                prop_assert_eq!(paths_in(&tree), files.union(&folders).filter(is_listed).cloned().collect::<BTreeSet<_>>());
            }
        }
        prop_assert_eq!(ask(format!("o/m/resolve/main/{folder}")).status() == 200, files.contains(&folder));
    }

    #[test]
    fn a_damaged_page_is_refused_or_gives_json(at in any::<prop::sample::Index>(), byte: u8) {
        let mut page = json!([entry("directory", "a"), entry("file", "a/b")]).to_string().into_bytes();
        *at.get_mut(&mut page) = byte;
        HubRepository::commit_in(&page, "main");
        for target in ["api/models/o/m?blobs=1", "api/models/o/m/tree/main?recursive=1"] {
            let request = read(target).unwrap();
            let mut search = ListingScanner::new(&request, COMMIT);
            if search.feed(&page).is_ok() {
                prop_assert!(serde_json::from_str::<Value>(search.finish().body()).is_ok());
            }
        }
    }
}
