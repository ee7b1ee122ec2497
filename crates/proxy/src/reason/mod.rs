//! [`Reason`]: why a proxied request was not a fresh cache hit.
mod diagnosis;
pub(crate) mod refusals;
pub(crate) mod served;
pub(crate) mod too_large;

use serde::{Deserialize, Serialize};

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// Why a proxied request was not a fresh cache hit.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[repr(u8)]
        pub enum Reason {
            $($(#[$doc])* #[serde(rename = $name)] $variant,)*
        }

        impl Reason {
            /// All reasons, in the order of their numbers.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

            /// The name in `Cache-Status`, in metrics and in the access log.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

reasons! {
    /// Nothing was stored for the URL.
    NotYetStored = "not-yet-stored",
    /// The URL was cached, but only for different values of the request headers listed in `Vary`.
    NewVariant = "new-variant",
    /// The large response is cached in slices, but a slice needed for this request was missing.
    MissingSlice = "missing-slice",
    /// The lifetime of the stored response was over.
    Expired = "expired",
    /// The origin states no freshness lifetime, and no heuristic lifetime applies.
    NoLifetime = "no-lifetime",
    /// The response has `no-cache`, so it is revalidated before each use.
    NoCache = "no-cache",
    /// The response was already stale when it arrived, because its lifetime is zero or does not exceed its `Age`.
    StaleOnArrival = "stale-on-arrival",
    /// The response has `no-store`.
    NoStore = "no-store",
    /// The response has `private`.
    Private = "private",
    /// The request has credentials, and nothing says that the response is the same for other users.
    Credentials = "credentials",
    /// The body exceeds the maximum object size.
    TooLarge = "too-large",
    /// Storing the body would evict recently used objects.
    NoRoom = "no-room",
    /// The response's status is not cacheable, or is cacheable only with an explicit lifetime.
    Status = "status",
    /// The response has `Vary: *`.
    VaryAll = "vary-all",
    /// The body is a stream of events.
    Stream = "stream",
    /// The response is a range that cannot be stored as a slice.
    Range = "range",
    /// The origin answered the client's conditional request with a 304 or 412, so there is no body to store.
    Conditional = "conditional",
    /// The response to `HEAD` has no body to store.
    Head = "head",
    /// The request has a body, or a method other than `GET` or `HEAD`.
    Method = "method",
    /// The request has `no-store`.
    RequestNoStore = "request-no-store",
    /// The request asks for a newer response than the stored one.
    RequestNoCache = "request-no-cache",
    /// The route has `cache = false`.
    CacheOff = "cache-off",
    /// A mirror does not cache this path.
    PassedOn = "passed-on",
    /// A mirror has made the response itself.
    OwnAnswer = "own-answer",
    /// A mirror could not verify the file, because it could not read the package index that lists the file's digest.
    Unverified = "unverified",
    /// Another cluster member caches the response, and this node only relays it.
    OtherMember = "other-member",
    /// A purge happened while the response was being fetched, or another request is storing the same response.
    Superseded = "superseded",
    /// The cache could not take the response: it lacks space or memory, or its disk fails.
    CannotStore = "cannot-store",
    /// A cached response was found but could not be used, so the request went to the origin.
    Unusable = "unusable",
    /// The origin has failed.
    OriginError = "origin-error",
    /// The mirror's `allow` and `deny` rules reject the request.
    Denied = "denied",
}

impl Reason {
    /// Whether this reason appears in the `detail` parameter of `Cache-Status`. False for ordinary misses, which the `fwd` parameter
    /// already describes.
    pub fn is_detail(self) -> bool {
        !matches!(
            self,
            Self::NotYetStored
                | Self::NewVariant
                | Self::MissingSlice
                | Self::Expired
                | Self::RequestNoCache
                | Self::Method
        )
    }
}
