//! The catalogue as a team sees it at the admin listener with TLS.
mod pages;
mod site;
mod visibility;
