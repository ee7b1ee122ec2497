//! Scenarios: one URL of an origin, its faults, its clients and the order of events. All of it follows from a seed.
use std::time::Duration;

use straightway_testing::Random;

/// Largest object of [`Store::Small`]. Its slices are half as long, rounded up.
pub(crate) const SMALL_OBJECT_BYTES: u64 = 16 * 1024 - 1;
pub(crate) const SLICE_BYTES: usize = 8 * 1024;
/// Longest body of a first version. It has several slices of the usual length, and ranges far ahead of its transfer.
pub(crate) const MAX_BODY_BYTES: usize = 28 << 20;
/// Most steps of a scenario, which also limits its clients and versions.
pub(crate) const MAX_STEPS: usize = 12;
pub(crate) const MEMBERS: usize = 3;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Scenario {
    pub(crate) resource: Resource,
    pub(crate) store: Store,
    /// Whether the route sets a lifetime for responses that state none.
    pub(crate) has_ttl: bool,
    pub(crate) link: Link,
    /// Whether [`MEMBERS`] proxies form a cluster, each with a cache of its own.
    pub(crate) is_cluster: bool,
    /// The fault of each request, in the order in which the origin gets them. Later requests have none.
    pub(crate) faults: Vec<Fault>,
    pub(crate) steps: Vec<(Step, Then)>,
}

/// The limits of the origin's connections. By default there are none.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Link {
    /// How long a connection takes for [`SLICE_BYTES`].
    pub(crate) slice_time: Duration,
    /// While it sends this many bodies, it refuses further ones.
    pub(crate) max_transfers: Option<usize>,
}

/// How the origin answers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Resource {
    pub(crate) len: usize,
    pub(crate) caching: Caching,
    /// Whether responses to requests with credentials are `private`, whatever `caching` says.
    pub(crate) hides_users: bool,
    /// Whether each user has another body.
    pub(crate) is_personal: bool,
    pub(crate) sets_cookie: bool,
    pub(crate) validator: Validator,
    pub(crate) vary: Vary,
    pub(crate) ranges: Ranges,
    pub(crate) framing: Framing,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Caching {
    MaxAge,
    Public,
    Unstated,
    NoCache,
    MaxAgeZero,
    /// Older than its `max-age` when it arrives.
    Expired,
    /// Expired, but within its `stale-while-revalidate`.
    Revalidating,
    Private,
    NoStore,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Validator {
    Strong,
    Date,
    WeakAndDate,
    UnquotedAndDate,
    /// Two servers take turns. They have the same bytes and date, and different tags.
    TagPerServer,
    /// A weak tag that stays the same when the bytes change.
    Weak,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Vary {
    None,
    Language,
    Cookie,
    Scheme,
    Address,
    Encoding,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Ranges {
    Honoured,
    /// A range is at most a third of the body.
    Capped,
    /// Ranges have the right bytes, but may come with the status 200 or a misspelled `Content-Range`.
    Sloppy,
    Ignored,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Framing {
    Length,
    Chunked,
    /// The body ends with the connection.
    UntilClose,
}

/// What happens to one response. The numbers are eighths of its body.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Fault {
    None,
    /// Waits for [`Step::Release`] before the head.
    HoldHead,
    /// Waits for [`Step::Release`] within the body.
    Hold(usize),
    Cut(usize),
    Stall(usize),
    Refuse(u16),
    /// Closes the connection without a response.
    Disconnect,
    /// The body is many times slower than the [`Link`].
    Crawl,
    /// 429, because of [`Link::max_transfers`]. Only the origin chooses it.
    Throttle,
}

/// The state of the cache.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Store {
    Roomy,
    /// Takes objects up to [`SMALL_OBJECT_BYTES`].
    Small,
    /// The same cache, whose limit is only the default, so that it takes longer bodies in slices.
    Sliced,
    /// The route takes objects up to 1,000 bytes.
    LimitedByRoute,
    /// Readers pin all of its space.
    Full,
    /// Closed, so that every write fails.
    Failing,
    /// Unfinished responses of other URLs hold the proxy's memory.
    NoMemory,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Step {
    Start(Client),
    /// The client installs a project from a mirror of npm.
    Install {
        client: Client,
        has_lock: bool,
    },
    /// The client that started last leaves, whatever it has got.
    Leave,
    /// The origin goes on with the responses that it holds.
    Release,
    /// Paused clients go on.
    Resume,
    /// The origin gets a new version.
    Change,
    Purge(Scope),
    /// The responses only become stale.
    SoftPurge(Scope),
    /// More time passes than a client waits for the response head of another one.
    Wait,
    /// This many milliseconds pass, in short steps.
    Pass(u64),
    /// The proxy stores what has arrived, and ends with all its tasks and clients. A new one gets the cache.
    Restart,
    /// As `Restart`, but the proxy ends wherever its tasks are. The cache stays open.
    Crash,
    /// The cache loses the slices whose index has its bit set here, as by an eviction or a loss of power.
    Lose(u64),
    Cluster(ClusterEvent),
}

/// The numbers are members.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum ClusterEvent {
    /// This member applies no purges, and these wait for it.
    Lag(usize),
    /// This member applies no purges and loses its serve lease, so these are answered without it.
    CutOff(usize),
    /// All members apply the log again.
    CatchUp,
    /// This member becomes the owner of all keys, for the members that apply the log.
    Own(usize),
    /// The connections between the members break.
    Sever,
}

/// When the next step follows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Then {
    /// When nothing moves any more.
    Settle,
    /// After this many turns of the runtime.
    Turns(u64),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Scope {
    Key,
    Prefix,
    Tag,
    OtherTag,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Client {
    pub(crate) user: User,
    /// Selects one of two languages, schemes, addresses and codings.
    pub(crate) is_abroad: bool,
    pub(crate) wants: Wants,
    pub(crate) condition: Condition,
    pub(crate) pace: Pace,
    /// The member that it asks.
    pub(crate) member: usize,
    /// The address of the reverse proxy through which it comes.
    pub(crate) public_url: Option<&'static str>,
    /// Its `Accept`, which chooses the form of a mirror's page.
    pub(crate) accept: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum User {
    Anonymous,
    CookieA,
    CookieB,
    BearerA,
    BearerB,
    ApiKey,
    /// The client's signature covers the range and the conditions.
    Signed,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Wants {
    Whole,
    Head,
    /// The first and the last byte.
    Range(usize, usize),
    From(usize),
    Suffix(usize),
    TwoRanges,
}

/// The numbers are versions, whose validators the client has.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Condition {
    None,
    IfNoneMatch(usize),
    IfRange(usize),
    /// `If-None-Match` with the tag of the last whole response that any client has got.
    HasLastCopy,
    NoCache,
    NoStore,
}

/// The numbers are bytes of the body.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Pace {
    Fast,
    PausesAt(usize),
    LeavesAt(usize),
}

impl Resource {
    pub(crate) const PLAIN: Self = Self {
        len: 100,
        caching: Caching::MaxAge,
        hides_users: false,
        is_personal: false,
        sets_cookie: false,
        validator: Validator::Strong,
        vary: Vary::None,
        ranges: Ranges::Honoured,
        framing: Framing::Length,
    };

    pub(crate) fn generate(random: &mut Random) -> Self {
        use {Caching as C, Validator as V};
        let lens = [0, 1, 100, 100, 3000, 8192, 8193, 12_000, 16_383, 16_384, 40_000, 200_000];
        let caching = [C::MaxAge, C::Public, C::Unstated, C::NoCache, C::MaxAgeZero, C::Expired];
        let rare_caching = [C::Unstated, C::Revalidating, C::Private, C::NoStore];
        let validators =
            [V::Date, V::WeakAndDate, V::UnquotedAndDate, V::TagPerServer, V::Weak, V::None];
        let vary = [Vary::Language, Vary::Cookie, Vary::Scheme, Vary::Address, Vary::Encoding];
        let len = random.one_of(&lens);
        let len = sometimes(random, 150, &[1_200_000], len);
        let usual = random.one_of(&caching);
        Self {
            len: sometimes(random, 600, &[MAX_BODY_BYTES], len),
            caching: sometimes(random, 5, &rare_caching, usual),
            hides_users: random.one_in(5),
            is_personal: random.one_in(3),
            sets_cookie: random.one_in(2),
            validator: sometimes(random, 2, &validators, V::Strong),
            vary: sometimes(random, 4, &vary, Vary::None),
            ranges: sometimes(
                random,
                3,
                &[Ranges::Capped, Ranges::Ignored, Ranges::Sloppy],
                Ranges::Honoured,
            ),
            framing: sometimes(
                random,
                3,
                &[Framing::Chunked, Framing::Chunked, Framing::UntilClose],
                Framing::Length,
            ),
        }
    }
}

impl Client {
    pub(crate) const PLAIN: Self = Self {
        user: User::Anonymous,
        is_abroad: false,
        wants: Wants::Whole,
        condition: Condition::None,
        pace: Pace::Fast,
        member: 0,
        public_url: None,
        accept: None,
    };

    pub(crate) fn generate(random: &mut Random, len: usize, mix: Mix) -> Self {
        let mut client = Self { is_abroad: random.one_in(3), ..Self::PLAIN };
        let one = offset(random, len);
        let other = offset(random, len);
        if mix.has_users {
            client.user = sometimes(random, 2, &User::ALL, User::CookieA);
            client.user = sometimes(random, 3, &[User::Anonymous], client.user);
        }
        if mix.has_ranges {
            let range = Wants::Range(one.min(other), one.max(other));
            let rare = [Wants::From(one), Wants::From(0), Wants::Suffix(one + 1), Wants::TwoRanges];
            client.wants = sometimes(random, 3, &[Wants::Whole], range);
            client.wants = sometimes(random, 3, &rare, client.wants);
        }
        if mix.has_conditions {
            let version = below(random, 2);
            let conditions = [
                Condition::IfNoneMatch(version),
                Condition::IfRange(version),
                Condition::NoCache,
                Condition::NoStore,
            ];
            client.condition = sometimes(random, 2, &conditions, Condition::None);
            client.wants = sometimes(random, 6, &[Wants::Head], client.wants);
        }
        let paces = [Pace::PausesAt(0), Pace::PausesAt(one), Pace::LeavesAt(other)];
        client.pace = sometimes(random, 4, &paces, Pace::Fast);
        client
    }
}

impl User {
    pub(crate) const ALL: [Self; 7] = [
        Self::Anonymous,
        Self::CookieA,
        Self::CookieB,
        Self::BearerA,
        Self::BearerB,
        Self::ApiKey,
        Self::Signed,
    ];

    /// The field with the user's credentials.
    pub(crate) fn field(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Anonymous => None,
            Self::CookieA => Some(("cookie", "user=a")),
            Self::CookieB => Some(("cookie", "user=b")),
            Self::BearerA => Some(("authorization", "Bearer a")),
            Self::BearerB => Some(("authorization", "Bearer b")),
            Self::ApiKey => Some(("x-api-key", "a")),
            Self::Signed => Some(("authorization", "AWS4-HMAC-SHA256 a")),
        }
    }

    pub(crate) fn has_authorization(self) -> bool {
        matches!(self, Self::BearerA | Self::BearerB | Self::Signed)
    }
}

impl Step {
    pub(crate) fn ends_life(self) -> bool {
        matches!(self, Self::Restart | Self::Crash)
    }
}

impl Fault {
    /// Whether the response is lost, and not only late.
    pub(crate) fn is_failure(self) -> bool {
        !matches!(self, Self::None | Self::Hold(_) | Self::HoldHead | Self::Crawl | Self::Throttle)
    }
}

impl Validator {
    /// Whether the validator proves that two responses have the same bytes.
    pub(crate) fn is_safe(self) -> bool {
        !matches!(self, Self::None | Self::Weak | Self::WeakAndDate)
    }

    pub(crate) fn has_date(self) -> bool {
        matches!(self, Self::Date | Self::WeakAndDate | Self::UnquotedAndDate | Self::TagPerServer)
    }
}

impl Scenario {
    /// One node before an origin without limits.
    pub(crate) fn new(
        resource: Resource,
        store: Store,
        faults: Vec<Fault>,
        steps: Vec<(Step, Then)>,
    ) -> Self {
        Self {
            resource,
            store,
            has_ttl: false,
            link: Link::default(),
            is_cluster: false,
            faults,
            steps,
        }
    }

    pub(crate) fn generate(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let mut resource = Resource::generate(random);
        // Bodies lie in several slices only if much comes together, which chance alone seldom brings about.
        let is_sliced = random.one_in(5);
        if is_sliced {
            resource.len = random.one_of(&[8193, 12_000, 16_000]);
            resource.caching = sometimes(random, 2, &[Caching::Public], resource.caching);
        }
        // Each scenario leaves some features out, because features hide each other's faults.
        let mix = Mix {
            has_users: random.one_in(2),
            has_ranges: is_sliced || random.one_in(2),
            has_conditions: random.one_in(3),
        };
        let has_faults = random.one_in(3);
        let has_events = random.one_in(2);
        let troubles =
            [Store::Small, Store::Small, Store::LimitedByRoute, Store::Full, Store::Failing];
        let store = sometimes(random, 2, &troubles, Store::Roomy);
        let store = sometimes(random, 300, &[Store::NoMemory], store);
        let store = if is_sliced { Store::Small } else { store };
        let faults = (0..below(random, 5)).map(|_| fault(random, has_faults)).collect();
        let steps = (0..2 + below(random, MAX_STEPS - 1)).map(|index| {
            let start = Step::Start(Client::generate(random, resource.len, mix));
            let scope = random.one_of(&[Scope::Key, Scope::Prefix, Scope::Tag, Scope::OtherTag]);
            let purge = Step::Purge(scope);
            let soft = Step::SoftPurge(scope);
            let change = Step::Change;
            let events = [purge, purge, purge, soft, soft, change, change, Step::Leave, Step::Wait];
            let step = sometimes(random, 5, &[Step::Release, Step::Release, Step::Resume], start);
            let step = if has_events { sometimes(random, 3, &events, step) } else { step };
            let soon = [Then::Turns(0), Then::Turns(random.below(8))];
            (if index == 0 { start } else { step }, sometimes(random, 3, &soon, Then::Settle))
        });
        let steps = steps.collect();
        Self { has_ttl: random.one_in(6), ..Self::new(resource, store, faults, steps) }
    }
}

/// The features that the clients of a scenario use.
#[derive(Clone, Copy)]
pub(crate) struct Mix {
    pub(crate) has_users: bool,
    pub(crate) has_ranges: bool,
    pub(crate) has_conditions: bool,
}

pub(crate) fn fault(random: &mut Random, may_fail: bool) -> Fault {
    let at = below(random, 8);
    let refusal = Fault::Refuse(random.one_of(&[429, 503]));
    let failures = [Fault::Cut(at), Fault::Cut(at), Fault::Stall(at), refusal, Fault::Disconnect];
    let harmless = random.one_of(&[Fault::None, Fault::None, Fault::HoldHead, Fault::Hold(at)]);
    if may_fail { sometimes(random, 2, &failures, harmless) } else { harmless }
}

/// An offset in a body, at its edges or at those of a slice more often than elsewhere.
fn offset(random: &mut Random, len: usize) -> usize {
    let any = below(random, len + 1);
    sometimes(random, 3, &[0, len.saturating_sub(1), len, len.min(8191), len.min(8192)], any)
}

/// One of `rare` once in `n` times, and otherwise `usual`.
pub(crate) fn sometimes<T: Copy>(random: &mut Random, n: u64, rare: &[T], usual: T) -> T {
    if random.one_in(n) { random.one_of(rare) } else { usual }
}

pub(crate) fn below(random: &mut Random, bound: usize) -> usize {
    usize::try_from(random.below(bound as u64)).unwrap_or_default()
}
