//! What only the kinds of package do: indexes and their files, rules for versions, pages made from records, and fetching ahead.
mod fetch_ahead;
mod index_versions;
mod indexes;
mod installs;
mod made_pages;
mod own_metadata;
mod own_versions;
mod pages;
mod parts;
mod recorded;
mod refused_login;
mod release_tables;
mod rules;
mod version_documents;
mod written;

pub(crate) use self::indexes::PackageIndexes;
pub(crate) use self::pages::PackagePages;
pub(crate) use self::parts::Packages;
pub(crate) use self::recorded::RecordedPackage;
pub(crate) use self::refused_login::revoke_package_access;
pub(crate) use self::written::WrittenIndexes;
