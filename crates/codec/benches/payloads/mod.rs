//! Messages of four shapes and any size, for the measurements of `encode`.
use straightway_codec::WireType;

/// Lengths of the archives, in bytes.
pub(crate) const SIZES: [usize; 5] = [100, 1000, 10_000, 100_000, 1_000_000];

/// A message of any size.
pub(crate) trait Payload:
    WireType
    + straightway_codec::compat::Archivable
    + for<'a> rkyv::Serialize<
        rkyv::api::high::HighSerializer<
            rkyv::util::AlignedVec,
            rkyv::ser::allocator::ArenaHandle<'a>,
            rkyv::rancor::Failure,
        >,
    >
{
    /// A value whose archive has about `len` bytes.
    fn of_len(len: usize) -> Self;
}

#[derive(
    rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, serde::Serialize, serde::Deserialize,
)]
pub(crate) struct Sample {
    time_ms: u64,
    sensor: u32,
    value: f32,
    valid: bool,
}

#[derive(
    rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, serde::Serialize, serde::Deserialize,
)]
pub(crate) struct User {
    id: u64,
    name: String,
    score: u32,
}

macro_rules! payload {
    ($name:ident($content:ty), $of_len:expr) => {
        #[derive(
            rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, serde::Serialize, serde::Deserialize,
        )]
        pub(crate) struct $name($content);

        impl WireType for $name {
            const NAME: &'static str = stringify!($name);
            const VERSION: u16 = 1;

            fn example() -> Self {
                Self::of_len(100)
            }
        }

        impl Payload for $name {
            fn of_len(len: usize) -> Self {
                Self($of_len(len))
            }
        }
    };
}

payload!(Numbers(Vec<Sample>), |len| (0..).map(sample).take(len / 17).collect());
payload!(Names(Vec<User>), |len| (0..).map(user).take(len / 31).collect());
payload!(Text(String), |len| "some words".repeat(len / 10));
payload!(Bytes(Vec<u8>), |len| (0..=u8::MAX).cycle().take(len).collect());

fn sample(number: u16) -> Sample {
    Sample {
        time_ms: 1_790_000_000_000 + u64::from(number),
        sensor: u32::from(number % 100),
        value: f32::from(number) / 8.0,
        valid: true,
    }
}

fn user(number: u32) -> User {
    User { id: number.into(), name: format!("user-{number:06}"), score: number % 1000 }
}
