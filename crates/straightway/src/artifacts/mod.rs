//! The models, images and packages of a node or its cluster, as the admin API and the commands name them.
pub(crate) mod export_fields;
pub(crate) mod filter;
pub(crate) mod import_messages;
pub(crate) mod lookup;
pub(crate) mod pulls;
pub(crate) mod row;
pub(crate) mod stock;
pub(crate) mod verify_messages;
