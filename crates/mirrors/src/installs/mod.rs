//! What an installing client will ask for next. Each kind says what follows from a document, and the plan how far to run ahead.
mod guess;
mod item;
mod plan;
mod rules;

pub use self::guess::Guess;
pub(crate) use self::guess::Wanted;
pub use self::item::InstallItem;
pub(crate) use self::item::{MAX_WORD_BYTES, Part, is_word};
pub use self::plan::InstallPlan;
pub use self::rules::{AuditedFiles, GuessedContent, InstallRules};
