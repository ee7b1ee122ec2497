//! Decodes any bytes as the attributes of a stored response, and uses the result. The fuzz target `stored` runs this too.
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use straightway_caching::{Failure, Policy, RequestHead, Stored, Timestamp};

use crate::store::attributes::{self, DecodedAttributes};
use crate::store::variants::{self, VariantList};

const REQUESTS: [&[(&str, &str)]; 3] = [
    &[],
    &[("accept-encoding", "gzip, br"), ("if-none-match", "\"x\""), ("cache-control", "max-stale")],
    &[("range", "bytes=5-"), ("if-range", "\"x\""), ("cache-control", "min-fresh=9"), ("a", "1")],
];

fn requests() -> [HeaderMap; 3] {
    let field = |(name, value): &(&'static str, &'static str)| {
        (HeaderName::from_static(name), HeaderValue::from_static(value))
    };
    REQUESTS.map(|fields| fields.iter().map(field).collect())
}

/// Panics unless the bytes are refused, or decode to a value that is usable and survives being written again. Returns
/// whether they were decoded.
pub(crate) fn attributes(bytes: &[u8]) -> bool {
    let Ok(Some(described)) = attributes::decode(Bytes::copy_from_slice(bytes)) else {
        return false;
    };
    assert!(attributes::is_response(bytes));
    match described {
        DecodedAttributes::Response(head, slices) => {
            let written = attributes::encode_response(&head, slices);
            assert!(written.len() <= bytes.len(), "a head has grown");
            let Ok(Some(DecodedAttributes::Response(again, slices_again))) =
                attributes::decode(written)
            else {
                panic!("a written head is refused");
            };
            assert_eq!((&again, slices_again), (&head, slices));
            for (slices, index) in
                slices.iter().flat_map(|slices| [0, 1, u64::MAX].map(|at| (slices, at)))
            {
                let range = slices.range(index, 1000);
                assert!(range.start <= range.end && range.end <= 1000, "{range:?}");
            }
            serve(&head);
        }
        DecodedAttributes::Variants(list) => {
            assert_eq!(list.to_bytes(), bytes);
            select(&list);
        }
        DecodedAttributes::Alias(rest) => assert_eq!(rest.as_bytes(), &bytes[1..]),
    }
    true
}

fn serve(head: &Stored) {
    let policy = Policy::default();
    let target = Uri::from_static("/");
    for fields in requests() {
        let request = RequestHead::new(&Method::GET, &target, &fields);
        for now in [0, 1_700_000_000_000].map(Timestamp::from_unix_ms) {
            let _lookup = policy.look_up(&request, std::slice::from_ref(head), now);
            let failure = Failure::Status(StatusCode::BAD_GATEWAY);
            let _may = policy.may_serve_on_error(&request, head, failure, now);
            let _answer = head.answer(&request, 1000, now);
            let _ttl = head.freshness().ttl_seconds(now);
        }
        head.make_conditional(&Method::GET, &mut fields.clone());
        head.make_partial(&(5..10), &mut fields.clone());
        variants::use_response_coding(&mut head.selecting(), head);
    }
}

fn select(list: &VariantList) {
    let [one, other, _] = requests();
    assert!(list.select_same_variant(&one, &one));
    for vary in &list.vary_sets {
        let keys = [&one, &other]
            .map(|request| list.key("key", request, &variants::join_vary_lines(vary)));
        assert!(keys.iter().flatten().all(|key| key.starts_with("key#") && key.len() == 53));
        assert!(
            keys[0] == keys[1] || !list.select_same_variant(&one, &other),
            "two keys for one variant"
        );
    }
}
