//! Makes flags such as `--listen` repeatable, by joining their values into the single string that [`ServeOptions`] stores.
use clap::{ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};

use crate::config::options::{REPEATABLE_KEYS, ServeOptions, separator};

/// A wrapper for parsing [`ServeOptions`] that allows flags such as `--listen` to be repeated.
#[derive(Debug)]
pub(super) struct RepeatableOptions(pub(super) ServeOptions);

impl Args for RepeatableOptions {
    fn augment_args(command: Command) -> Command {
        allow_repeated_flags(ServeOptions::augment_args(command))
    }

    fn augment_args_for_update(command: Command) -> Command {
        allow_repeated_flags(ServeOptions::augment_args_for_update(command))
    }
}

fn allow_repeated_flags(command: Command) -> Command {
    REPEATABLE_KEYS
        .into_iter()
        .fold(command, |command, id| command.mut_arg(id, |flag| flag.action(ArgAction::Append)))
}

impl FromArgMatches for RepeatableOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        Self::from_arg_matches_mut(&mut matches.clone())
    }

    fn from_arg_matches_mut(matches: &mut ArgMatches) -> Result<Self, Error> {
        // Read the repeated flags first, because parsing `ServeOptions` removes them from `matches`.
        let [listen, cluster_advertise, origins, cache] = REPEATABLE_KEYS.map(|id| {
            let values: Vec<String> = matches.get_many::<String>(id)?.cloned().collect();
            Some(values.join(separator(id)))
        });
        let options = ServeOptions::from_arg_matches_mut(matches)?;
        Ok(Self(ServeOptions { listen, cache, origins, cluster_advertise, ..options }))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
