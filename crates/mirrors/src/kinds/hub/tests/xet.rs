//! Xet and Git LFS: offers, paths, lists of terms, and the entries of large files.
use http::{Method, Response};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::tests::table::{filled, headers, preset};
use crate::{
    Client, HIDE_XET, LfsBatch, LfsBatchResponse, LfsObject, ReadOnlyPost, Rewriter,
    XET_CHUNK_BYTES, XET_THRESHOLD_BYTES, XetRequest, XetRevision, XetTermLayout, announce_xet,
};

#[test]
fn only_a_file_that_needs_it_is_offered_by_xet_and_only_at_the_node() {
    for (status, length, is_offered) in [
        (200, ("x-linked-size", "50000000000"), false),
        (200, ("x-linked-size", "50000000001"), true),
        (206, ("content-range", "bytes 0-0/60000000000"), true),
        (200, ("content-length", "60000000000"), true),
        (206, ("content-range", "bytes 0-0/*"), false),
        (200, ("x-linked-size", "18446744073709551615"), false),
        (403, ("x-linked-size", "60000000000"), false),
    ] {
        let client = Client {
            method: &Method::HEAD,
            path: "acme/m/resolve/main/a",
            target: "/hub/acme/m/resolve/main/a?download=true",
            authorization: None,
            node_login: None,
            node: "http://node",
        };
        let mut head = Response::builder().status(status).body(()).unwrap();
        *head.headers_mut() = headers(&[
            length,
            ("etag", "\"{64}\""),
            ("x-repo-commit", "{40}"),
            ("x-xet-hash", "{64}"),
            ("link", "<https://hub.example/token>; rel=\"xet-auth\""),
        ]);
        announce_xet(&client, &mut head, XET_THRESHOLD_BYTES);
        let expected =
            "<http://node/hub/acme/m/resolve/main/a?xet-read-token={40}>; rel=\"xet-auth\"";
        let link = head.headers().get("link").map(|link| link.to_str().unwrap().to_owned());
        assert_eq!(link, is_offered.then(|| filled(expected)), "{length:?}");
        assert_eq!(head.headers().contains_key("x-xet-hash"), is_offered, "{length:?}");
    }
}

#[test]
fn the_node_answers_only_for_tokens_that_read_a_repository() {
    for (path, first_page) in [
        ("api/models/gpt2/xet-read-token/main", Some("api/models/gpt2/tree/main")),
        ("api/kernels/a/b/xet-read-token/v%2F1", Some("api/kernels/a/b/tree/v%2F1")),
        ("api/models/a/b/xet-write-token/main", None),
        ("api/models/a/b/tree/xet-read-token/main", None),
        ("api/buckets/a/b/xet-read-token/main", None),
        ("api/spaces/a/xet-read-token/main", None),
    ] {
        let expected = first_page.map(|page| format!("{page}?recursive=true&expand=false"));
        let listed =
            XetRevision::of(path).map(|revision| revision.repository.list_path(&revision.name));
        assert_eq!(listed, expected);
    }
}

#[test]
fn only_a_plain_download_is_a_batch_that_reads() {
    assert_eq!(
        preset("huggingface").read_only_post("a/b.git/info/lfs/objects/batch"),
        Some(ReadOnlyPost::LfsBatch("a/b"))
    );
    assert_eq!(
        preset("huggingface").read_only_post("datasets/a/b.git/git-upload-pack"),
        Some(ReadOnlyPost::Plain)
    );
    for other in ["a/b/git-receive-pack", "a/../git-upload-pack", "api/a/info/lfs/objects/batch"] {
        assert_eq!(preset("huggingface").read_only_post(other), None, "{other}");
    }
    for (batch, reads) in [
        (r#"{"operation":"download","objects":[{"oid":"{64}","size":1}]}"#, true),
        (r#"{"operation":"upload","objects":[{"oid":"{64}","size":1}]}"#, false),
        (r#"{"operation":"download","operation":"upload","objects":[]}"#, false),
        (r#"{"operation":"download","objects":[{"oid":"../a","size":1}]}"#, false),
    ] {
        assert_eq!(LfsBatch::parse_download(filled(batch).as_bytes()).is_some(), reads, "{batch}");
    }
}

#[test]
fn an_object_that_a_batch_repeats_does_not_multiply_the_answer_of_the_service() {
    let oid = filled("{64}");
    let objects = vec![json!({ "oid": oid, "size": 1 }); 100];
    let batch = json!({ "operation": "download", "objects": objects }).to_string();
    let error = json!({ "code": 404, "message": "a".repeat(100_000) });
    let links = json!({ "objects": [{ "oid": oid, "error": error }] }).to_string();
    let batch = LfsBatch::parse_download(batch.as_bytes()).unwrap();
    let answer =
        batch.build_response(LfsBatchResponse::of(links.as_bytes()).as_ref(), true, ("", None));
    assert!(answer.len() < 200_000, "{} bytes", answer.len());
}

fn spared(text: &[u8], step: usize) -> Vec<u8> {
    let mut rewriter = Rewriter::new(HIDE_XET, "", Box::new(|_| None)).skip_files_above(Some(100));
    let mut out = Vec::new();
    for piece in text.chunks(step) {
        rewriter.push(piece, &mut out);
    }
    rewriter.finish(&mut out);
    out
}

#[test]
fn an_endless_entry_is_not_held_back() {
    let mut rewriter = Rewriter::new(HIDE_XET, "", Box::new(|_| None)).skip_files_above(Some(0));
    let mut out = Vec::new();
    rewriter.push(format!("[{{\"path\":\"{}", "a".repeat(70_000)).as_bytes(), &mut out);
    assert!(out.len() > 70_000);
}

proptest! {
    #[test]
    fn only_large_files_keep_their_hash_in_a_list(
        files in prop::collection::vec((90..110_u64, r#"[a{}\[\]"\\]{0,6}"#), 0..5),
        step in 1..50_usize,
    ) {
        let list = |small: &str| -> Value {
            let entries = files.iter().map(|(size, path)| {
                let name = if *size > 100 { "xetHash" } else { small };
                json!({ "lfs": { "size": 1000 }, "path": path, "size": size, name: "hash" })
            });
            entries.collect()
        };
        let out = spared(list("xetHash").to_string().as_bytes(), step);
        prop_assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), list("unusedHash"));
    }

    #[test]
    fn the_terms_of_a_range_hold_its_bytes(
        len in (0..=42_u32).prop_flat_map(|bits| 1..=1_u64 << bits),
        (from, wanted) in (any::<u64>(), 1..1_u64 << 28),
    ) {
        let layout = XetTermLayout::of(len).unwrap();
        let start = from % len;
        let end = len.min(start + wanted);
        let text: String = layout.reconstruction(&(start..end), 7, |term| term.to_string()).collect();
        let listed: Value = serde_json::from_str(&text).unwrap();
        let mut at = start - listed["offset_into_first_range"].as_u64().unwrap();
        for term in listed["terms"].as_array().unwrap() {
            let fetch = &listed["fetch_info"][term["hash"].as_str().unwrap()][0];
            let bytes = layout.bytes(fetch["url"].as_str().unwrap().parse().unwrap());
            prop_assert!(bytes.start == at && at < end && bytes.end > start);
            let term_len = bytes.end - at;
            let chunks = (bytes.end - at).div_ceil(XET_CHUNK_BYTES);
            prop_assert!(term_len <= 64 << 20 && term["unpacked_length"] == term_len);
            prop_assert!(term["range"]["end"] == chunks && term["range"] == fetch["range"]);
            prop_assert!(fetch["url_range"]["end"] == term_len + 8 * chunks - 1);
            at = bytes.end;
        }
        prop_assert!(at >= end && at <= len);
    }

    #[test]
    fn any_text_is_read_without_a_panic(
        path in "(-/xet|api|models|a|é|terms|v1|reconstructions|xet-read-token|resolve|info/lfs/objects|batch|99999999999|/){0,10}",
        text in r#"(token=|xet-read-token=|[\[\]{}",:\\]|"objects"|"path"|"size"|"xetHash"|1|é){0,24}"#,
        step in 1..9_usize,
    ) {
        drop((XetRequest::of(&path, Some(&text)), LfsObject::of(&path), preset("huggingface").read_only_post(&path)));
        let revision = XetRevision::of("api/models/a/xet-read-token/b").unwrap();
        let text = text.as_bytes();
        drop((revision.find(text, None), LfsBatch::parse_download(text), LfsBatchResponse::of(text)));
        prop_assert_eq!(spared(text, step), spared(text, 1000));
    }
}

#[test]
fn terms_are_listed_at_the_paths_of_earlier_clients() {
    let hash = "c".repeat(64);
    for folder in ["v1/reconstructions", "reconstructions", "reconstruction"] {
        let path = format!("-/xet/{folder}/{hash}");
        assert_eq!(XetRequest::of(&path, None), Some(XetRequest::Reconstruction(Some(&hash))));
    }
}
