//! The description of an object that a client stores.
use std::time::Duration;

use super::fields::StoredFields;

/// The properties of an object that are known before its body.
#[derive(Debug)]
pub(crate) struct ObjectOptions {
    /// The length of the body, if it was announced.
    pub(crate) len: Option<u64>,
    /// MIME type.
    pub(crate) content_type: Option<String>,
    /// The lifetime; `None`: that of the settings.
    pub(crate) ttl: Option<Duration>,
    /// Tags to purge it by.
    pub(crate) tags: Vec<String>,
    /// Fields that its readers get. Whether it shares its second with another version is found out when it is stored.
    pub(crate) fields: StoredFields,
}
