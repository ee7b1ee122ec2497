//! A node: started from checked settings, run until a signal, reloaded and stopped.
mod checks;
mod denials;
mod error;
mod first_share;
mod member;
mod names;
mod notify;
mod reload;
mod run;
mod sockets;
mod start;

pub(crate) use checks::check_start;
pub use error::NodeError;
pub use member::Membership;
pub(crate) use run::run_from;
pub use run::{run, run_with};
pub use start::{Node, Ready};
