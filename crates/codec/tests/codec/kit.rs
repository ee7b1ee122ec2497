//! Helpers for the tests that define message types.
use straightway_buffer::{BufferPool, PoolConfig};
use straightway_codec::{Flags, Header, TypeRegistry, WireType, type_id};

/// Defines a struct as a [`WireType`] with this example.
macro_rules! wire_type {
    ($(#[$meta:meta])* struct $name:ident $fields:tt = $example:expr) => {
        #[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
        #[derive(serde::Serialize, serde::Deserialize)]
        $(#[$meta])*
        struct $name $fields

        impl straightway_codec::WireType for $name {
            const NAME: &'static str = stringify!($name);
            const VERSION: u16 = 1;

            fn example() -> Self {
                $example
            }
        }
    };
}
pub(crate) use wire_type;

pub(crate) fn pool() -> BufferPool {
    BufferPool::new(PoolConfig::tiered()).expect("a pool")
}

pub(crate) fn registry_of<T: WireType>() -> TypeRegistry {
    let mut builder = TypeRegistry::builder();
    builder.register_type::<T>().expect("new");
    builder.build()
}

pub(crate) fn header<T: WireType>() -> Header {
    let flags = Flags::default();
    let type_id = type_id(T::NAME);
    Header { flags, type_id, version: T::VERSION, priority: 0, ttl_ms: 0, offset: 0, time_us: 0 }
}

pub(crate) fn on_stack<R: Send>(bytes: usize, act: impl FnOnce() -> R + Send) -> R {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(bytes).spawn_scoped(scope, act);
        thread.expect("a thread").join().expect("no panic")
    })
}
