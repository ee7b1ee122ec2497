//! The base URLs of conda's indexes, in all their forms.
use std::io::{Read as _, Write as _};

use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::RepodataFormat::{self, Bzip2, Json, Shards, Zstd};
use crate::{DocumentError, RepodataRewriter};

const FORMATS: &[RepodataFormat] = &[Shards, Zstd, Bzip2, Json];

fn encode(format: RepodataFormat, text: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    match format {
        Shards | Zstd => file = zstd::encode_all(text, 1).unwrap(),
        Bzip2 => {
            bzip2::read::BzEncoder::new(text, bzip2::Compression::fast())
                .read_to_end(&mut file)
                .unwrap();
        }
        Json => file.extend(text),
    }
    file
}

fn decode(format: RepodataFormat, file: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    match format {
        Shards | Zstd => text = zstd::decode_all(file).unwrap(),
        Bzip2 => {
            bzip2::read::BzDecoder::new(file).read_to_end(&mut text).unwrap();
        }
        Json => text.extend(file),
    }
    text
}

/// The start of an index. The sharded one also has a package with the name `base_url`.
fn start(format: RepodataFormat, url: &str) -> Vec<u8> {
    if format != Shards {
        return format!(r#"{{"info": {{"base_url": "{url}"}}, "rest": ""#).into();
    }
    let mut value = match u16::try_from(url.len()).unwrap().to_be_bytes() {
        [0, len @ ..32] if url != "new" => vec![0xa0 | len],
        [0, len] if url != "new" => vec![0xd9, len],
        [high, low] => vec![0xda, high, low],
    };
    value.extend(url.bytes());
    let shards = b"\x82\xa6shards\x81\xa8base_url\xc4\x01h";
    [&shards[..], b"\xa4info\x82\xafshards_base_url", &value, b"\xa8base_url", &value].concat()
}

fn rewrite(
    format: RepodataFormat,
    file: &[u8],
    chunk_bytes: usize,
) -> Result<Option<Vec<u8>>, DocumentError> {
    let prefix = &file[..file.len().min(format.prefix_bytes())];
    let map = |url: &str| url.starts_with("old").then(|| "new".to_owned());
    let Some(mut rewriter) = RepodataRewriter::new(format, prefix, &map, &map)? else {
        return Ok(None);
    };
    let mut output = Vec::new();
    for mut chunk in file.chunks(chunk_bytes) {
        while let Some(bytes) = rewriter.step(&mut chunk)? {
            output.extend(bytes);
        }
        assert!(chunk.is_empty());
    }
    output.extend(rewriter.finish()?);
    Ok(Some(output))
}

#[test]
fn the_text_after_the_searched_prefix_stays() {
    for &format in FORMATS {
        let old_start = start(format, "old");
        for len in [format.prefix_bytes(), format.prefix_bytes() + 200_000] {
            let rest = vec![b'a'; len - old_start.len()];
            let file = encode(format, &[&old_start[..], &rest].concat());
            let output = rewrite(format, &file, 5000).unwrap().unwrap();
            let is_right = decode(format, &output) == [start(format, "new"), rest].concat();
            assert!(is_right, "{format:?} of {len} bytes");
        }
    }
}

#[test]
fn a_long_index_holds_a_large_window_only_if_a_frame_may_declare_one() {
    let text = [start(Zstd, "old"), vec![b'a'; 9 << 20]].concat();
    let frame = |window_log| {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.window_log(window_log).unwrap();
        encoder.write_all(&text).unwrap();
        encoder.finish().unwrap()
    };
    for (window_logs, is_large) in [(&[23][..], false), (&[24], true), (&[23, 24], true)] {
        let file: Vec<_> = window_logs.iter().copied().flat_map(frame).collect();
        let map = |_: &str| Some("new".to_owned());
        let mut rewriter = RepodataRewriter::new(Zstd, &file, &map, &map).unwrap().unwrap();
        let mut input = &file[..];
        while rewriter.step(&mut input).unwrap().is_some() {}
        assert_eq!(rewriter.may_hold_large_window(), is_large, "{window_logs:?}");
    }
}

proptest! {
    #[test]
    fn only_the_mapped_urls_change_however_the_file_is_split(
        format in select(FORMATS),
        url in "(old|other)[a-z/]{0,300}",
        rest in "[a-z]{0,100}",
        frame_end: Index,
        chunk_bytes in 1..200_usize,
    ) {
        let text = [start(format, &url), rest.clone().into()].concat();
        let (first, second) = text.split_at(frame_end.index(text.len()));
        let file = [encode(format, first), encode(format, second)].concat();
        let output = rewrite(format, &file, chunk_bytes).unwrap();
        let expected = url.starts_with("old").then(|| [start(format, "new"), rest.into()].concat());
        prop_assert_eq!(output.map(|output| decode(format, &output)), expected);
    }

    #[test]
    fn damage_causes_no_panic_and_a_truncated_file_is_not_completed(
        format in select(FORMATS),
        place: Index,
        byte: u8,
    ) {
        let mut text = start(format, "old");
        let mut file = encode(format, &text);
        let truncated = rewrite(format, &file[..place.index(file.len())], 7);
        prop_assert!(format == Json || !matches!(truncated, Ok(Some(_))));
        *place.get_mut(&mut file) = byte;
        drop(rewrite(format, &file, 7));
        *place.get_mut(&mut text) = byte;
        prop_assert!(rewrite(format, &encode(format, &text), 7).is_ok());
    }
}
