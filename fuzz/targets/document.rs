//! Index documents of a hostile origin: the same result in pieces of any length and through gzip, and valid JSON stays valid.
#![no_main]
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use libfuzzer_sys::fuzz_target;
use serde_json::Value;
use straightway_mirrors::{DocumentFilter, HIDE_XET, Rewrite, Rewriter};

type Map = fn(&str) -> Option<String>;

const HTML: (Rewrite, &str) = (Rewrite::Paths("url"), "text/html");
const JSON: [(Rewrite, &str); 3] =
    [(Rewrite::Paths("url"), "application/json"), (Rewrite::Urls("tarball"), ""), (HIDE_XET, "")];

/// `None`: the document is refused.
fn filtered(
    (rewrite, media_type): (Rewrite, &str),
    map: Map,
    is_gzip: bool,
    bytes: &[u8],
    step: usize,
) -> Option<Vec<u8>> {
    // The entries of a list keep their Xet hash above this size.
    let xet_from = (rewrite == HIDE_XET).then_some(9);
    let rewriter = Rewriter::new(rewrite, media_type, Box::new(map)).skip_files_above(xet_from);
    let mut filter = DocumentFilter::new(is_gzip, Some(rewriter));
    let mut out = Vec::new();
    for mut piece in bytes.chunks(step) {
        while !piece.is_empty() {
            let taken = filter.step(piece, &mut out).ok()?;
            assert!(taken > 0);
            piece = &piece[taken..];
        }
    }
    filter.finish(&mut out).ok().map(|()| out)
}

fuzz_target!(|data: &[u8]| {
    let [step, bytes @ ..] = data else { return };
    let step = usize::from(*step) + 1;
    let map: Map = |link| Some(format!("/\"&{link}"));
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    let packed = encoder.finish().unwrap();
    let is_json = serde_json::from_slice::<Value>(bytes).is_ok();
    for kind in JSON.into_iter().chain([HTML]) {
        let whole = filtered(kind, map, false, bytes, usize::MAX).unwrap();
        assert_eq!(filtered(kind, map, false, bytes, step).unwrap(), whole);
        assert_eq!(filtered(kind, map, true, &packed, step).unwrap(), whole);
        assert!(kind == HTML || !is_json || serde_json::from_slice::<Value>(&whole).is_ok());
    }
    assert_eq!(filtered(HTML, |_| None, false, bytes, step).unwrap(), bytes);
    // The input itself as gzip, which is mostly damaged.
    assert_eq!(
        filtered(HTML, map, true, bytes, step),
        filtered(HTML, map, true, bytes, usize::MAX)
    );
});
