//! The filter, with long, hostile and damaged documents.
use std::io::{Read as _, Write as _};
use std::iter::{once, repeat_n};

use flate2::Compression;
use flate2::write::GzEncoder;
use straightway_mirrors::{DocumentError, DocumentFilter, Rewrite, Rewriter};

const MAX_STEP_BYTES: usize = 128 << 10;
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];
const SHORT: &[u8] = br#"{"url":"a","b":"cccccccccccccccccccc"}"#;
const REWRITTEN: &[u8] = br#"{"url":"/n/a","b":"cccccccccccccccccccc"}"#;

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn rewriting(is_gzip: bool) -> DocumentFilter {
    let map = Box::new(|link: &str| Some(format!("/n/{link}")));
    DocumentFilter::new(
        is_gzip,
        Some(Rewriter::new(Rewrite::Paths("url"), "application/json", map)),
    )
}

/// Checks that each step makes progress and gives few bytes.
fn run<'a>(
    mut filter: DocumentFilter,
    pieces: impl IntoIterator<Item = &'a [u8]>,
    mut take: impl FnMut(&[u8]),
) -> Result<(), DocumentError> {
    let mut out = Vec::new();
    for mut piece in pieces {
        while !piece.is_empty() {
            let taken = filter.step(piece, &mut out)?;
            assert!(taken > 0 && out.len() <= MAX_STEP_BYTES, "{taken} bytes gave {}", out.len());
            take(&out);
            out.clear();
            piece = &piece[taken..];
        }
    }
    filter.finish(&mut out)?;
    assert!(out.len() <= MAX_STEP_BYTES);
    take(&out);
    Ok(())
}

fn decoded<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<u8>, DocumentError> {
    let mut all = Vec::new();
    run(rewriting(true), pieces, |bytes| all.extend_from_slice(bytes)).map(|()| all)
}

/// The error for `start` and up to `most_bytes` of `part` again and again, which must come before their end.
fn refusal(filter: DocumentFilter, start: &[u8], part: &[u8], most_bytes: usize) -> DocumentError {
    let mut pieces = once(start).chain(repeat_n(part, most_bytes / part.len()));
    let error = run(filter, &mut pieces, |_| {}).unwrap_err();
    assert!(pieces.next().is_some(), "only refused at the end: {error}");
    error
}

#[test]
fn gzip_is_decoded_at_every_split() {
    for packed in [gzip(SHORT), [gzip(&SHORT[..4]), gzip(b""), gzip(&SHORT[4..])].concat()] {
        assert_eq!(decoded(packed.chunks(1)).unwrap(), REWRITTEN);
        for at in 0..=packed.len() {
            assert_eq!(
                decoded([&packed[..at], &packed[at..]]).unwrap(),
                REWRITTEN,
                "split at {at}"
            );
        }
    }
    assert_eq!(decoded([]).unwrap(), b"");
}

#[test]
fn a_document_of_40_mb_passes_in_small_steps() {
    let version = |prefix| {
        format!(r#"{{"readme":"{}","dist":{{"url":"{prefix}a.tgz"}}}},"#, "word ".repeat(73))
    };
    let part = version("").repeat(2500);
    let expected = version("/n/").repeat(2500).repeat(40);
    assert!(part.len() >= 1_000_000);
    for (is_gzip, part) in [(true, gzip(part.as_bytes())), (false, part.into_bytes())] {
        let mut rest = expected.as_bytes();
        run(rewriting(is_gzip), repeat_n(&part[..], 40), |bytes| {
            rest = rest.strip_prefix(bytes).unwrap();
        })
        .unwrap();
        assert!(rest.is_empty());
    }
}

#[test]
fn an_endless_document_is_refused() {
    let part = vec![b'a'; 1 << 20];
    let error = refusal(rewriting(false), br#"{"url":""#, &part, 260 << 20);
    assert_eq!(error.to_string(), "the document is longer than 256 MiB");
    let error = refusal(DocumentFilter::new(false, None), b"", &part, 1030 << 20);
    assert_eq!(error.to_string(), "the document is longer than 1024 MiB");
}

#[test]
fn a_bomb_is_refused_in_one_member_or_many() {
    let zeros = vec![0; 1 << 20];
    let member = gzip(&zeros);
    let error = refusal(DocumentFilter::new(true, None), b"", &member, 70 * member.len());
    assert!(matches!(error, DocumentError::TooCompressed), "{error}");
    run(DocumentFilter::new(true, None).trusted(), repeat_n(&member[..], 70), |_| {}).unwrap();

    // A flush ends the blocks at a whole byte, so they can be repeated.
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&zeros).unwrap();
    encoder.flush().unwrap();
    let blocks = &encoder.get_ref()[HEADER.len()..];
    let error = refusal(rewriting(true), &HEADER, blocks, 70 * blocks.len());
    assert!(matches!(error, DocumentError::TooCompressed), "{error}");
}

#[test]
fn gzip_inside_gzip_is_not_decoded() {
    let inner = gzip(&vec![0; 1 << 20]);
    let mut out = Vec::new();
    run(DocumentFilter::new(true, None), [&gzip(&inner)[..]], |bytes| out.extend_from_slice(bytes))
        .unwrap();
    assert_eq!(out, inner);
}

#[test]
fn endless_gzip_without_content_is_refused_early() {
    let mut with_name = HEADER;
    with_name[3] = 8;
    let blocks = [0, 0, 0, 0xff, 0xff].repeat(1000);
    let members = gzip(b"");
    for (start, part) in [(&HEADER[..], &blocks[..]), (&[], &members), (&with_name, &[b'a'; 1000])]
    {
        let error = refusal(rewriting(true), start, part, 300 << 10);
        assert!(matches!(error, DocumentError::Undecodable(_)), "{error}");
    }
}

#[test]
fn truncated_and_damaged_gzip_is_refused() {
    let packed = gzip(SHORT);
    for at in 1..packed.len() {
        assert!(decoded([&packed[..at]]).is_err(), "cut at {at}");
    }
    // The rest of the header has only the time and the system.
    for at in (0..4).chain(HEADER.len()..packed.len()) {
        let mut damaged = packed.clone();
        damaged[at] ^= 0xff;
        assert!(decoded([&damaged[..]]).is_err(), "damaged at {at}");
    }
    for after in [&b"\n"[..], SHORT] {
        assert!(decoded([&packed[..], after]).is_err());
    }
    assert!(decoded([SHORT]).is_err());
}

#[test]
fn compressed_output_is_one_gzip_member_with_the_same_text() {
    for files in [0, 1, 500, 10_000_u64] {
        let entry =
            |file: u64| format!(r#"{{"url":"{:x}"}},"#, file.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut text = (0..files).map(entry).collect::<Vec<_>>().concat();
        // The rewriter then still holds a link at the end.
        text.truncate(text.len().saturating_sub(3));
        let packed = gzip(text.as_bytes());
        let expected = decoded([&packed[..]]).unwrap();
        let mut first = None;
        for (is_gzip, input, step) in
            [(true, &packed[..], 999), (false, text.as_bytes(), usize::MAX)]
        {
            let mut out = Vec::new();
            run(rewriting(is_gzip).compressed(), input.chunks(step), |bytes| out.extend(bytes))
                .unwrap();
            let mut rest = &out[..];
            let mut unpacked = Vec::new();
            flate2::bufread::GzDecoder::new(&mut rest).read_to_end(&mut unpacked).unwrap();
            assert!(unpacked == expected && rest.is_empty(), "{files} files");
            assert!(out.len() < 200 + expected.len() * 45 / 100, "{} bytes", out.len());
            assert!(*first.get_or_insert(out.clone()) == out, "the bytes depend on the split");
        }
    }
}
