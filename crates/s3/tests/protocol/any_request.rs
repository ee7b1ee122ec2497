//! The checks that hold for any request, shared with the fuzz target `s3`.
use http::Request;
use http::request::Parts;
use straightway_s3::{
    FileInfo, ModelFolder, Operation, Pager, PrefixScope, Signature, object_list,
};

/// The time at which the vectors were signed.
pub(crate) const NOW: i64 = 1_800_000_000;

/// Reads a line `METHOD TARGET` and lines of headers.
pub(crate) fn parse(text: &str) -> Option<Parts> {
    let mut lines = text.lines();
    let (method, target) = lines.next()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(target);
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value);
    }
    Some(request.body(()).ok()?.into_parts().0)
}

pub(crate) fn file_info() -> FileInfo {
    FileInfo { size_bytes: 7, etag: "\"abc\"".to_owned(), modified_seconds: NOW }
}

/// Nothing panics, no signature fits an unknown secret, no key leaves its model, and no listing leaves its prefix.
pub(crate) fn check(text: &str) {
    let Some(request) = parse(text) else { return };
    if let Ok(Some(signature)) = Signature::of(&request) {
        assert!(signature.verify(b"an unknown secret", NOW).is_err());
    }
    match Operation::of(&request) {
        Ok(Operation::Read(_, object)) => {
            let Some(key) = object.key else { return };
            let path = format!("/{}", key.hub_path(key.folder().revision()));
            assert!(path.parse::<http::Uri>().is_ok_and(|uri| uri.path() == path));
            let folder = key.folder();
            assert_eq!(folder.hub_path(key.file()), path[1..]);
            let respelled = ModelFolder::new(folder.repository(), Some(folder.revision()));
            assert!(respelled.is_none_or(|same| same.revision() == folder.revision()));
            let path = path.replace("%2F", "/").replace("%5C", "/");
            assert!(path.split('/').skip(1).all(|part| !matches!(part, "" | "." | "..")));
        }
        Ok(Operation::List(bucket, list)) => {
            let named = match PrefixScope::of(list.prefix()) {
                PrefixScope::Inside(folder) => Some(folder),
                PrefixScope::Above(folder) => folder,
            };
            let folders = [named, list.continued_folder(), ModelFolder::new("org/model", None)];
            let [page, of_wanted_files] = [true, false].map(|adds_all| {
                let mut pager = Pager::new(&list, folders.iter().flatten().cloned());
                while let Some(folder) = pager.next_folder() {
                    for path in text.lines() {
                        if adds_all || pager.wants(&folder, path, path) {
                            pager.add_file(&folder, path, file_info());
                        }
                    }
                }
                pager.finish()
            });
            assert_eq!(page, of_wanted_files);
            assert!(!list.encoded_prefix().contains(['?', '#']));
            assert!(page.entries.keys().all(|name| name.starts_with(list.prefix())));
            let xml = object_list(&bucket, &list, &page).into_body();
            assert_eq!(xml.matches('<').count(), 1 + 2 * xml.matches("</").count());
        }
        Ok(_) => {}
        Err(error) => assert_eq!(error.into_response().body().matches('<').count(), 7),
    }
}
