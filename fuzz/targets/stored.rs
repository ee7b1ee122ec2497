//! Any bytes as the attributes of a stored response. The proxy's decoders are private, so their files are compiled here.
#![no_main]
#![allow(dead_code, reason = "only the decoders of these files are used")]
use libfuzzer_sys::fuzz_target;

#[path = "../../crates/proxy/src/store"]
mod store {
    pub(crate) mod attributes;
    #[path = "tests/checks.rs"]
    pub(crate) mod checks;
    pub(crate) mod variants;
}

mod upstream {
    pub(crate) mod fields {
        pub(crate) const X_FORWARDED_PROTO: http::HeaderName =
            http::HeaderName::from_static("x-forwarded-proto");
    }
}

fuzz_target!(|bytes: &[u8]| {
    store::checks::attributes(bytes);
});
