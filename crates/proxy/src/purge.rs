//! Purges of a cluster, as far as they cover responses of origins.
use straightway_cache::{CacheError, Purge, RawDiskCache};

use crate::store::responses::ResponseStore;

/// How the keys of all responses begin.
const SCHEMES: [&str; 3] = ["http://", "https://", "file://"];

/// Purges the responses that a purge of the cluster covers. The cluster's own objects have other names in the cache.
pub async fn purge_responses(cache: &RawDiskCache, what: &Purge) -> Result<(), CacheError> {
    match what {
        Purge::Key(key) if SCHEMES.iter().any(|scheme| key.starts_with(scheme)) => {
            let store = ResponseStore::new(cache.clone());
            let varied = store.varies(key).await?;
            cache.start_purge(what.clone()).await?;
            if varied {
                store.remove_variants(key).await?;
            }
            Ok(())
        }
        Purge::Prefix(prefix) => {
            for scheme in SCHEMES {
                if prefix.starts_with(scheme) {
                    return cache.start_purge(what.clone()).await;
                }
                if scheme.starts_with(prefix.as_str()) {
                    cache.start_purge(Purge::Prefix(scheme.to_owned())).await?;
                }
            }
            Ok(())
        }
        Purge::Tag(_) => cache.start_purge(what.clone()).await,
        Purge::All => purge_all_responses(cache).await,
        _ => Ok(()),
    }
}

/// Purges all responses of origins, and nothing else.
pub async fn purge_all_responses(cache: &RawDiskCache) -> Result<(), CacheError> {
    for scheme in SCHEMES {
        cache.start_purge(Purge::Prefix(scheme.to_owned())).await?;
    }
    Ok(())
}
