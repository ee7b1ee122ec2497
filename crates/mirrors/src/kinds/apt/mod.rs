//! Debian's archives of packages.
mod file_names;
mod lock;
mod openpgp;
mod paths;
mod plain;
pub(crate) mod preset;
mod release;
mod row;
mod search;
#[cfg(test)]
mod tests;
mod version;
mod write;

pub(crate) use self::lock::ADVICE;
