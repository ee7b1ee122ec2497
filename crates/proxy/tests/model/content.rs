//! The bodies that the origin has, and their validators.
use std::ops::Range;
use std::sync::LazyLock;

use straightway_caching::conditional::format_date;
use straightway_testing::random_bytes;

use crate::scenario::{Client, MAX_BODY_BYTES, MAX_STEPS, Resource, User, Validator, Vary};

const VARIANTS: usize = 3;
const USERS: usize = User::ALL.len();
/// Distance between two bodies in [`BYTES`].
const STRIDE: usize = 4099;
/// The first day of 2020, long enough ago for the longest guessed lifetime.
const FIRST_DATE_MS: u64 = 1_577_836_800_000;

/// The longest body that most tests need.
const USUAL_BYTES: usize = 2 << 20;

/// Each body is another window of these bytes.
static BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| bytes_for(USUAL_BYTES));
/// The bytes for longer bodies. They take a second to make.
static LONG_BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| bytes_for(MAX_BODY_BYTES));

/// One body of the resource.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Content {
    pub(crate) version: usize,
    /// The value of the field that `Vary` names.
    pub(crate) variant: usize,
    /// 0 unless the resource is personal.
    owner: usize,
}

impl Content {
    /// `is_abroad`: what the field says that the resource varies by.
    pub(crate) fn new(resource: &Resource, version: usize, user: User, is_abroad: bool) -> Self {
        let variant = match (resource.vary, user) {
            (Vary::Cookie, User::CookieA) => 1,
            (Vary::Cookie, User::CookieB) => 2,
            (Vary::None | Vary::Cookie, _) => 0,
            _ => usize::from(is_abroad),
        };
        Self { version, variant, owner: if resource.is_personal { user as usize } else { 0 } }
    }

    /// The body that the origin itself gives to a client.
    pub(crate) fn of(resource: &Resource, version: usize, client: &Client) -> Self {
        Self::new(resource, version, client.user, client.is_abroad)
    }

    pub(crate) fn number(self) -> usize {
        (self.version * VARIANTS + self.variant) * USERS + self.owner
    }

    pub(crate) fn bytes(self, resource: &Resource) -> &'static [u8] {
        // Every second change keeps the length, so that the length alone does not reveal it.
        let bytes = if resource.len > USUAL_BYTES { &LONG_BYTES } else { &BYTES };
        &bytes[self.number() * STRIDE..][..resource.len + self.version / 2]
    }

    /// `server`: the number of the request, for servers that take turns.
    pub(crate) fn tag(self, resource: &Resource, server: usize) -> Option<String> {
        let number = self.number();
        match resource.validator {
            Validator::Strong => Some(format!("\"{number}\"")),
            Validator::WeakAndDate => Some(format!("W/\"{number}\"")),
            Validator::UnquotedAndDate => Some(format!("0x{number}")),
            Validator::TagPerServer => Some(format!("\"{number}-{}\"", server % 2)),
            Validator::Weak => Some(format!("W/\"{}\"", Self { version: 0, ..self }.number())),
            Validator::Date | Validator::None => None,
        }
    }

    pub(crate) fn date(self, resource: &Resource) -> Option<String> {
        let ms = FIRST_DATE_MS + self.number() as u64 * 60_000;
        resource.validator.has_date().then(|| format_date(ms))
    }

    /// Whether the origin's validators call both the same.
    pub(crate) fn is_equivalent(self, other: Self, resource: &Resource) -> bool {
        self == other
            || resource.validator == Validator::Weak
                && self.tag(resource, 0) == other.tag(resource, 0)
    }
}

/// The satisfiable ranges of a `Range` field, in a body of `len` bytes.
pub(crate) fn satisfiable(field: &str, len: usize) -> Vec<Range<usize>> {
    let one = |range: &str| {
        let (first, last) = range.trim().split_once('-')?;
        let range = match (first.parse::<usize>().ok(), last.parse::<usize>().ok()) {
            (Some(first), Some(last)) => first..len.min(last.saturating_add(1)),
            (Some(first), None) => first..len,
            (None, suffix) => len.saturating_sub(suffix?)..len,
        };
        (!range.is_empty()).then_some(range)
    };
    field.trim_start_matches("bytes=").split(',').filter_map(one).collect()
}

fn bytes_for(longest: usize) -> Vec<u8> {
    random_bytes(1, longest + (MAX_STEPS + 1) * VARIANTS * USERS * STRIDE)
}
