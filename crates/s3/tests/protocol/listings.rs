//! Pages, compared with a listing of all keys at once.
use std::collections::BTreeSet;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::collection::vec;
use proptest::prelude::*;
use straightway_s3::{ObjectKey, Operation, Pager, object_list};

use crate::any_request::{file_info, parse};

struct Listed {
    names: Vec<String>,
    fetched: Vec<String>,
    xml: String,
}

fn list(keys: &[impl AsRef<str>], query: &str) -> Listed {
    let operation = Operation::of(&parse(&format!("GET /b?{query}")).unwrap());
    let Ok(Operation::List(bucket, request)) = operation else { panic!("{operation:?}") };
    let keys: Vec<_> = keys.iter().map(|key| ObjectKey::parse(key.as_ref()).unwrap()).collect();
    let mut pager = Pager::new(&request, keys.iter().map(|key| key.folder().clone()));
    let mut fetched = Vec::new();
    while let Some(folder) = pager.next_folder() {
        fetched.push(folder.repository().to_owned());
        pager.add_file(&folder, "../never-listed", file_info());
        let files: Vec<_> =
            keys.iter().filter(|key| *key.folder() == folder).map(ObjectKey::file).collect();
        for paths in files.chunks(2) {
            if pager.wants(&folder, paths.iter().min().unwrap(), paths.iter().max().unwrap()) {
                for path in paths {
                    pager.add_file(&folder, path, file_info());
                }
            }
        }
    }
    let page = pager.finish();
    let xml = object_list(&bucket, &request, &page).into_body();
    Listed { names: page.entries.into_keys().collect(), fetched, xml }
}

fn field<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    xml.split_once(&format!("<{name}>"))?.1.split('<').next()
}

#[test]
fn a_page_needs_only_the_models_that_it_reaches() {
    let keys = ["o/m/a", "o/m/d/b", "o/m-2/a", "o/m-2/b", "p/m/a"];
    for (query, names, fetched, is_truncated) in [
        ("delimiter=/&prefix=&marker=", "o/ p/", "", "false"),
        ("delimiter=/&prefix=o/m", "o/m-2/ o/m/", "", "false"),
        ("delimiter=/&prefix=o/m/", "o/m/a o/m/d/", "o/m", "false"),
        ("delimiter=/&marker=o/", "p/", "", "false"),
        ("max-keys=0", "", "", "false"),
        ("max-keys=1&delimiter=", "o/m-2/a", "o/m-2", "true"),
        ("list-type=2&start-after=o/m/a&max-keys=2", "o/m/d/b p/m/a", "o/m p/m", "false"),
    ] {
        let listed = list(&keys, query);
        assert_eq!(listed.names.join(" "), names, "{query}");
        assert_eq!(listed.fetched.join(" "), fetched, "{query}");
        assert_eq!(field(&listed.xml, "IsTruncated"), Some(is_truncated), "{query}");
    }
}

#[test]
fn the_document_has_the_fields_of_s3() {
    for (query, name, value) in [
        ("", "Key", "o/m/a &lt;&amp;+é&#xd;"),
        ("encoding-type=url", "Key", "o/m/a%20%3C%26%2B%C3%A9%0D"),
        ("", "ETag", "&quot;abc&quot;"),
        ("", "LastModified", "2027-01-15T08:00:00.000Z"),
        ("max-keys=5000", "MaxKeys", "1000"),
        ("list-type=2&prefix=o/m/&delimiter=/", "KeyCount", "2"),
    ] {
        assert_eq!(field(&list(&["o/m/a <&+é\r", "o/m/d/f"], query).xml, name), Some(value));
    }
}

proptest! {
    #[test]
    fn the_pages_together_are_the_whole_listing(
        keys in vec("(a/a|[ab]-?/[ab]-?(@a|@refs/pr/1)?)(/[ab +｡😀]{1,2}){1,2}", 0..24),
        prefix in "(a(/(a(/a?)?)?)?)?",
        delimiter in "[/a-]{0,2}",
        after in "(a/[ab/]{0,3})?",
        max_keys in 1..5_usize,
        is_v2: bool,
    ) {
        let entry = |key: &String| {
            let found = key.strip_prefix(&prefix)?.find(&delimiter).filter(|_| !delimiter.is_empty());
            Some(key[..found.map_or(key.len(), |at| prefix.len() + at + delimiter.len())].to_owned())
        };
        let expected: BTreeSet<_> = keys.iter().filter_map(entry).filter(|name| *name > after).collect();
        let delimiter = utf8_percent_encode(&delimiter, NON_ALPHANUMERIC);
        let query = format!("encoding-type=url&prefix={prefix}&delimiter={delimiter}&max-keys={max_keys}");
        let parameter = if is_v2 { &format!("list-type=2&start-after={after}&continuation-token") } else { "marker" };
        let mut position = Some(if is_v2 { String::new() } else { after.clone() });
        let mut names = Vec::new();
        while let Some(at) = position {
            let page = list(&keys, &format!("{query}&{parameter}={at}"));
            position = field(&page.xml, if is_v2 { "NextContinuationToken" } else { "NextMarker" }).map(String::from);
            prop_assert_eq!(page.names.len(), max_keys.min(expected.len() - names.len()));
            names.extend(page.names);
            prop_assert_eq!(position.is_some(), names.len() < expected.len());
        }
        prop_assert_eq!(names, Vec::from_iter(expected));
    }
}
