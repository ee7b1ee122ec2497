//! Promises that hold for every combination of cache directives, lifetimes and ages.
use http::{Request, Response};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::{Config, RngSeed};
use straightway_caching::{Failure, Lookup, Policy, RequestHead, Storable, Stored, Timestamp};

const RESPONSE: [&str; 14] = [
    "max-age=10",
    "max-age=20",
    "s-maxage=10",
    "no-cache",
    "no-store",
    "private",
    "public",
    "must-revalidate",
    "proxy-revalidate",
    "must-understand",
    "immutable",
    "stale-while-revalidate=10",
    "stale-if-error=10",
    "private=\"x-a\"",
];
const REQUEST: [&str; 8] = [
    "no-cache",
    "no-store",
    "max-age=5",
    "max-age=0",
    "max-stale",
    "max-stale=5",
    "min-fresh=5",
    "only-if-cached",
];
/// With one of these, a shared cache never sends a stale response (RFC 9111 §4.2.4).
const STRICT: [&str; 5] =
    ["must-revalidate", "proxy-revalidate", "s-maxage=10", "no-cache", "private"];

fn request(cache_control: &[&str]) -> Request<()> {
    let request = Request::get("http://example.org/a");
    request.header("cache-control", cache_control.join(", ")).body(()).expect("a request")
}

fn store(response: &[&str], tagged: bool) -> Option<Stored> {
    let mut builder = Response::builder().header("cache-control", response.join(", "));
    if tagged {
        builder = builder.header("etag", "\"a\"");
    }
    let response = builder.body(()).expect("a response");
    let epoch = Timestamp::from_unix_ms(0);
    let request = request(&[]);
    match Policy::default().store(&(&request).into(), &(&response).into(), epoch, epoch) {
        Ok(Storable::Whole(stored)) => Some(stored),
        _ => None,
    }
}

proptest! {
    #![proptest_config(Config {
        cases: 2000, rng_seed: RngSeed::Fixed(9111), failure_persistence: None, ..Config::default()
    })]

    #[test]
    fn no_combination_breaks_a_promise(
        response in subsequence(RESPONSE.to_vec(), 0..6),
        wishes in subsequence(REQUEST.to_vec(), 0..4),
        tagged in any::<bool>(),
        age in 0..40_u64,
        status in select(vec![500, 502, 503, 504, 404]),
    ) {
        let says = |directive: &str| response.contains(&directive);
        let Some(stored) = store(&response, tagged) else {
            prop_assert!(says("no-store") || says("private") || !tagged);
            return Ok(());
        };
        prop_assert!(!says("private"));
        prop_assert!(!says("no-store") || says("must-understand"));

        let now = Timestamp::from_unix_ms(age * 1000);
        let policy = Policy::default();
        let request = request(&wishes);
        let request = RequestHead::from(&request);
        // Different values of `max-age` contradict each other.
        let lifetime = match (says("s-maxage=10"), says("max-age=10"), says("max-age=20")) {
            (true, ..) | (_, true, false) => 10,
            (_, false, true) => 20,
            _ => 0,
        };
        let fresh = age < lifetime;
        let strict = STRICT.iter().any(|directive| says(directive));
        let variants = [stored];
        let found = policy.look_up(&request, &variants, now);
        match found {
            Lookup::Serve(_) if fresh => prop_assert!(!says("no-cache")),
            Lookup::Serve(_) => {
                prop_assert!(!strict && wishes.iter().any(|wish| wish.starts_with("max-stale")));
            }
            Lookup::ServeAndValidate(_) => {
                prop_assert!(!fresh && !strict && says("stale-while-revalidate=10"));
                prop_assert!(age <= lifetime + 10);
            }
            Lookup::Validate(..) => {
                prop_assert!(!fresh || says("no-cache") || tagged && !wishes.is_empty());
                prop_assert!(!wishes.contains(&"only-if-cached"));
            }
            Lookup::Unavailable => prop_assert!(wishes.contains(&"only-if-cached")),
            Lookup::Forward(_) => prop_assert!(false, "it fits every request"),
        }

        let failure = Failure::Status(http::StatusCode::from_u16(status).expect("a status"));
        if policy.may_serve_on_error(&request, &variants[0], failure, now) {
            prop_assert!(status >= 500 && !says("no-cache") && (fresh || !strict));
        }

        let read = [Stored::from_bytes(variants[0].to_bytes().into()).expect("just written")];
        prop_assert_eq!(policy.look_up(&request, &read, now), found);
    }
}
