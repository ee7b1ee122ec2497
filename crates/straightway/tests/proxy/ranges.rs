//! A client gets a range whenever the origin would send it, whatever the cache has and however the origin treats slices.
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use straightway_testing::wait_until;

use crate::origins::{Asked, Front, Origin, Reply, is_hit};
use crate::process::Answer;
use crate::support::pattern;

pub(crate) const MIB: usize = 1 << 20;
/// The number of bytes that the node fetches at a time.
pub(crate) const SLICE: usize = 8 * MIB;
pub(crate) const FRESH: &str = "cache-control: max-age=3600";
pub(crate) const TAG: &str = "etag: \"1\"";
pub(crate) const DATE: &str = "last-modified: Mon, 01 Jan 2024 00:00:00 GMT";
const WEAK: &str = "etag: W/\"1\"";

/// One version of a file, served as a web server does.
#[derive(Clone)]
pub(crate) struct File {
    pub(crate) body: Bytes,
    fields: Vec<&'static str>,
}

impl File {
    pub(crate) fn new(seed: u64, len: usize, fields: &[&'static str]) -> Self {
        Self { body: pattern(seed, len).into(), fields: fields.to_vec() }
    }

    pub(crate) fn with_fields(&self, fields: &[&'static str]) -> Self {
        Self { body: self.body.clone(), fields: fields.to_vec() }
    }

    pub(crate) fn serve(&self, origin: &Origin, target: &str) {
        let file = self.clone();
        origin.decides(target, move |asked| file.reply(asked));
    }

    pub(crate) fn reply(&self, asked: &Asked) -> Reply {
        let is_current = |validator: &str| {
            !validator.starts_with("W/")
                && self.fields.iter().any(|field| field.ends_with(validator))
        };
        let range = asked.field("range").filter(|_| asked.field("if-range").is_none_or(is_current));
        match range.map(|range| self.ranges(range)).as_deref() {
            None => self.whole(),
            Some([]) => {
                Reply::status(416).with(format!("content-range: bytes */{}", self.body.len()))
            }
            Some([range]) => self.part(range),
            Some(ranges) => {
                let mut body = Vec::new();
                for range in ranges {
                    body.extend(b"\r\n--next\r\n");
                    body.extend(self.framed(range));
                }
                body.extend(b"\r\n--next--\r\n");
                let reply = Reply::part(body);
                self.described(reply.with("content-type: multipart/byteranges; boundary=next"))
            }
        }
    }

    pub(crate) fn whole(&self) -> Reply {
        self.described(Reply::ok(self.body.clone()))
    }

    fn part(&self, range: &Range<usize>) -> Reply {
        self.described(Reply::part(self.body.slice(range.clone())).with(self.content_range(range)))
    }

    fn described(&self, reply: Reply) -> Reply {
        self.fields
            .iter()
            .fold(reply.with("accept-ranges: bytes"), |reply, field| reply.with(*field))
    }

    fn content_range(&self, range: &Range<usize>) -> String {
        format!("content-range: bytes {}-{}/{}", range.start, range.end - 1, self.body.len())
    }

    /// The end of the head of one part, and its bytes.
    fn framed(&self, range: &Range<usize>) -> Vec<u8> {
        [self.content_range(range).as_bytes(), b"\r\n\r\n", &self.body[range.clone()]].concat()
    }

    /// The satisfiable ranges in the value of a `Range` field.
    fn ranges(&self, value: &str) -> Vec<Range<usize>> {
        let len = self.body.len();
        let ranges = value.strip_prefix("bytes=").unwrap().split(',').map(|range| {
            let (first, last) = range.trim().split_once('-').unwrap();
            match (first.parse().ok(), last.parse::<usize>().ok()) {
                (Some(first), last) => first..last.map_or(len, |last| len.min(last + 1)),
                (None, suffix) => len.saturating_sub(suffix.unwrap())..len,
            }
        });
        ranges.filter(|range| !range.is_empty()).collect()
    }

    /// Asks the node for ranges, and checks that it sends exactly these of this version.
    #[track_caller]
    pub(crate) fn check(&self, node: &Front, target: &str, ranges: &str, more: &[&str]) -> Answer {
        let field = format!("range: bytes={ranges}");
        let what = format!("{target} {field} {more:?} of {:?}", self.fields);
        let answer = node.open("GET", target, &[&[field.as_str()], more].concat()).whole();
        let answer = answer.unwrap_or_else(|error| panic!("{what}: {error}"));
        let ranges = self.ranges(&format!("bytes={ranges}"));
        let status = if ranges.is_empty() { 416 } else { 206 };
        assert_eq!(answer.status, status, "{what}: {:?}", answer.headers);
        if let [range] = &ranges[..] {
            let sent = format!("content-range: {}", answer.header("content-range").unwrap());
            assert_eq!(sent, self.content_range(range), "{what}");
            assert!(answer.body == self.body[range.clone()], "{what}: other bytes");
        } else {
            for part in ranges.iter().map(|range| self.framed(range)) {
                assert!(answer.body.windows(part.len()).any(|sent| sent == part), "{what}");
            }
        }
        answer
    }
}

/// A node that stores files of several slices.
pub(crate) fn large_node(origin: &Origin) -> Front {
    Front::start_with(origin, |settings, _| settings.size = 256 << 20)
}

#[test]
fn every_form_of_range_is_answered_for_every_kind_of_file() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let file = File::new(1, 100_000, &[]);
    let mut targets = (0..).map(|number| format!("/{number}"));
    for (fields, is_stored) in [
        (&[FRESH, TAG][..], true),
        (&[FRESH, DATE], true),
        (&[FRESH, WEAK], true),
        (&[FRESH, WEAK, DATE], true),
        (&[FRESH, "etag: unquoted"], true),
        (&[FRESH], true),
        (&["cache-control: no-cache", TAG], false),
        (&["cache-control: no-store", TAG], false),
        (&["cache-control: private", DATE], false),
    ] {
        let file = file.with_fields(fields);
        for ranges in ["0-", "10-19", "99000-", "99000-200000", "-100", "-200000", "0-9,5000-5009"]
        {
            let target = targets.next().unwrap();
            file.serve(&origin, &target);
            file.check(&node, &target, ranges, &[]);
            file.check(&node, &target, ranges, &[]);
            if is_stored {
                wait_until(&format!("a hit for {ranges} of {fields:?}"), || {
                    is_hit(&file.check(&node, &target, ranges, &[]))
                });
                assert!(origin.asked(&target).len() <= 2, "{ranges} of {fields:?}");
            }
            file.check(&node, &target, "100000-", &[]);
        }
    }
}

#[test]
fn stored_slices_leave_by_sendfile() {
    let origin = Origin::start();
    let node = large_node(&origin);
    let file = File::new(1, 4 * SLICE, &[FRESH, TAG]);
    file.serve(&origin, "/file");
    let range = format!("{SLICE}-{}", 3 * SLICE - 1);
    let sent = || node.admin("/api/stats")["zero_copy"]["sendfile_bytes"].as_u64().unwrap();
    wait_until("a hit", || is_hit(&file.check(&node, "/file", &range, &[])));
    let before = sent();
    file.check(&node, "/file", &range, &[]);
    // A short rest that a full socket has left of a part is copied by the kernel.
    assert!(sent() - before > SLICE as u64);
}

#[test]
fn if_range_decides_between_a_range_and_the_whole_file() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let mut targets = (0..).map(|number| format!("/{number}"));
    for rule in [FRESH, "cache-control: no-store"] {
        for (validator, condition, is_met) in [
            (TAG, "if-range: \"1\"", true),
            (TAG, "if-range: \"0\"", false),
            (WEAK, "if-range: W/\"1\"", false),
            (DATE, "if-range: Mon, 01 Jan 2024 00:00:00 GMT", true),
            (DATE, "if-range: Sun, 31 Dec 2023 00:00:00 GMT", false),
        ] {
            let file = File::new(2, 100_000, &[rule, validator]);
            for ranges in ["0-", "10-19", "-100"] {
                let target = targets.next().unwrap();
                file.serve(&origin, &target);
                for _ in 0..2 {
                    if is_met {
                        file.check(&node, &target, ranges, &[condition]);
                        continue;
                    }
                    let whole = node.get(&target, &[&format!("range: bytes={ranges}"), condition]);
                    assert_eq!(whole.status, 200, "{rule}, {condition}, {ranges}");
                    assert!(whole.body == file.body, "{rule}, {condition}, {ranges}: other bytes");
                }
            }
        }
    }
}

#[test]
fn a_range_of_a_file_that_has_changed_is_of_the_new_version() {
    let origin = Origin::start();
    let node = Front::start(&origin);
    let mut targets = (0..).map(|number| format!("/{number}"));
    let stale = "cache-control: max-age=0";
    let old = File::new(3, 50_000, &[stale, "etag: \"0\""]);
    for fields in [[stale, TAG], [FRESH, WEAK], ["cache-control: no-store", TAG]] {
        let new = File::new(4, 100_000, &fields);
        for ranges in ["0-", "60000-60009", "-100", "0-9,60000-60009"] {
            for first in [&[][..], &["range: bytes=0-9"]] {
                let target = targets.next().unwrap();
                old.serve(&origin, &target);
                node.get(&target, first);
                new.serve(&origin, &target);
                new.check(&node, &target, ranges, &[]);
            }
        }
    }
}

#[test]
fn ranges_across_slices_and_suffixes_come_to_be_hits() {
    let origin = Origin::start();
    let node = large_node(&origin);
    let file = File::new(5, SLICE + MIB, &[]);
    let across = format!("{}-{}", SLICE - 10, SLICE + 9);
    for (target, validator) in [("/tag", TAG), ("/date", DATE), ("/weak", WEAK)] {
        let file = file.with_fields(&[FRESH, validator]);
        file.serve(&origin, target);
        for ranges in ["-100", "0-9,-10", &across, "0-"] {
            wait_until(ranges, || is_hit(&file.check(&node, target, ranges, &[])));
        }
        assert!(origin.asked(target).len() <= 3, "{:?}", origin.asked(target));
    }
}

#[test]
fn the_next_slice_is_fetched_and_stored_although_its_client_does_not_read_it() {
    let origin = Origin::start();
    let file = File::new(1, SLICE + 1000, &[FRESH, TAG]);
    let (first, hold) = file.part(&(0..SLICE)).held_at(100);
    origin.answers("/a", [first, file.part(&(SLICE..SLICE + 1000))]);
    let node = large_node(&origin);
    let client = node.open("GET", "/a", &[&format!("range: bytes=10-{SLICE}")]);
    origin.wait_for("/a", |asked| asked.len() == 2);
    drop(client);
    let last = format!("{SLICE}-");
    wait_until("a hit", || is_hit(&file.check(&node, "/a", &last, &[])));
    assert_eq!(origin.asked("/a").len(), 2);
    hold.release();
}

#[test]
fn a_range_does_not_store_a_file_beyond_the_limit() {
    let origin = Origin::start();
    let file = File::new(6, 2 * MIB, &[FRESH, TAG]);
    let node = Front::start_with(&origin, |settings, _| settings.max_object = Some(1 << 20));
    for (number, ranges) in ["0-", "10-19", "1000-", "-100", "0-9,5000-5009"].iter().enumerate() {
        let target = format!("/{number}");
        file.serve(&origin, &target);
        file.check(&node, &target, ranges, &[]);
        file.check(&node, &target, ranges, &[]);
        let last = origin.asked(&target).pop().unwrap();
        assert_eq!(last.field("range").unwrap(), format!("bytes={ranges}"));
    }
    assert_eq!(node.keys(), [""; 0]);
}

#[test]
fn a_download_survives_a_slice_that_does_not_come_as_asked() {
    type Trouble = fn(&File) -> Reply;
    let origin = Origin::start();
    let node = large_node(&origin);
    let file = File::new(7, SLICE + MIB, &[FRESH, TAG]);
    let troubles: [(&str, Trouble); 6] = [
        ("/whole", File::whole),
        ("/short", |file| file.part(&(SLICE..SLICE + 1000))),
        ("/cut", |file| file.part(&(SLICE..SLICE + MIB)).cut_at(1000)),
        ("/reset", |file| file.whole().reset()),
        ("/429", |_| Reply::status(429)),
        ("/503", |_| Reply::status(503)),
    ];
    for (target, trouble) in troubles {
        let served = file.clone();
        let requests = AtomicUsize::new(0);
        // Twice, because the node may have asked for the slice before the client needs it.
        origin.decides(target, move |asked| match requests.fetch_add(1, Ordering::Relaxed) {
            1 | 2 => trouble(&served),
            _ => served.reply(asked),
        });
        file.check(&node, target, &format!("{}-", SLICE - 1000), &[]);
    }
}

#[test]
fn an_origin_that_shortens_or_refuses_wide_ranges_still_gives_the_client_its_own() {
    let origin = Origin::start();
    let node = large_node(&origin);
    let file = File::new(8, 3 * MIB, &[FRESH, TAG]);
    let capped = file.clone();
    origin.decides("/capped", move |asked| {
        let range = capped.ranges(asked.field("range").unwrap()).remove(0);
        capped.part(&(range.start..range.end.min(range.start + MIB)))
    });
    for (target, status) in [("/416", 416), ("/500", 500)] {
        let strict = file.clone();
        origin.decides(target, move |asked| match asked.field("range") {
            Some("bytes=0-8388607") => Reply::status(status),
            _ => strict.reply(asked),
        });
    }
    for target in ["/capped", "/416", "/500"] {
        for ranges in ["10-19", "2500000-2500009", "-100"] {
            file.check(&node, target, ranges, &[]);
        }
    }
    assert_eq!(origin.asked("/416").len(), 4, "the refused range is tried once");
}

#[test]
fn a_long_range_far_ahead_shares_the_fill_of_a_whole_transfer() {
    let origin = Origin::start();
    let node = large_node(&origin);
    let file = File::new(9, 4 * SLICE, &[FRESH, TAG]);
    let served = file.clone();
    let (stalled, _hold) = file.whole().held_at(MIB);
    origin.decides("/a", move |asked| match asked.field("range") {
        Some(_) => served.reply(asked),
        None => stalled.clone(),
    });
    let mut whole = node.open("GET", "/a", &[]);
    assert!(whole.next(MIB) == file.body[..MIB], "other bytes");
    file.check(&node, "/a", &format!("{}-", 3 * SLICE), &[]);
    assert!(whole.rest().unwrap() == file.body[MIB..], "other bytes");
    assert!(node.hit("/a", &[]).body == file.body, "other bytes");
    let asked = origin.asked("/a");
    let ranges = asked[1..].iter().flat_map(|asked| file.ranges(asked.field("range").unwrap()));
    let starts: Vec<_> = ranges.map(|range| range.start).collect();
    assert!(!starts.contains(&0), "the bytes that had arrived were asked for again: {starts:?}");
    assert_eq!(starts.iter().filter(|start| **start == 3 * SLICE).count(), 1, "{starts:?}");
}
