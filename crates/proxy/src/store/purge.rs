//! Purges of a cluster, as far as they cover responses of origins.
use straightway_cache::{CacheError, Purge};

use crate::store::responses::ResponseStore;

/// How the keys of all responses begin.
const SCHEMES: [&str; 3] = ["http://", "https://", "file://"];

impl ResponseStore {
    /// Purges the responses that a purge of the cluster covers. The cluster's own objects have other names in the cache.
    pub async fn purge(&self, what: &Purge) -> Result<(), CacheError> {
        match what {
            Purge::Key(key) if SCHEMES.iter().any(|scheme| key.starts_with(scheme)) => {
                let varied = self.varies(key).await?;
                self.cache.start_purge(what.clone()).await?;
                if varied {
                    self.remove_variants(key).await?;
                }
                Ok(())
            }
            Purge::Prefix(prefix) => {
                for scheme in SCHEMES {
                    if prefix.starts_with(scheme) {
                        return self.cache.start_purge(what.clone()).await;
                    }
                    if scheme.starts_with(prefix.as_str()) {
                        self.cache.start_purge(Purge::Prefix(scheme.to_owned())).await?;
                    }
                }
                Ok(())
            }
            Purge::Tag(_) => self.cache.start_purge(what.clone()).await,
            Purge::All => self.purge_all().await,
            _ => Ok(()),
        }
    }

    /// Purges all responses of origins, and nothing else.
    pub async fn purge_all(&self) -> Result<(), CacheError> {
        for scheme in SCHEMES {
            self.cache.start_purge(Purge::Prefix(scheme.to_owned())).await?;
        }
        Ok(())
    }
}
