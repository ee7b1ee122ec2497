//! Detects misspelled `STRAIGHTWAY_*` environment variables.
use clap::Command;

use crate::suggestion::may_suggest;

const PREFIX: &str = "STRAIGHTWAY_";
/// Environment variables that have no corresponding command-line flag.
const VARIABLES_WITHOUT_FLAG: [&str; 2] = ["STRAIGHTWAY_LOG", "STRAIGHTWAY_LOGIN"];

/// Returns a warning for each environment variable that looks like a misspelled `STRAIGHTWAY_*` variable.
pub(super) fn warnings(command: &Command) -> Vec<String> {
    let mut known_names = VARIABLES_WITHOUT_FLAG.to_vec();
    collect_variables(command, &mut known_names);
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter_map(|name| typo_warning(&name, &known_names)).collect()
}

fn collect_variables<'a>(command: &'a Command, known_names: &mut Vec<&'a str>) {
    known_names.extend(command.get_arguments().filter_map(|flag| flag.get_env()?.to_str()));
    command.get_subcommands().for_each(|subcommand| collect_variables(subcommand, known_names));
}

/// Returns a warning if `name` looks like a misspelling of a `known_names` environment variable. Other unknown names are ignored, because
/// other programs may set them. For example, Kubernetes sets `STRAIGHTWAY_PORT` for a service called `straightway`.
fn typo_warning(name: &str, known_names: &[&str]) -> Option<String> {
    let upper_name = name.to_ascii_uppercase();
    let has_similar_prefix = strsim::osa_distance(upper_name.get(..PREFIX.len())?, PREFIX) <= 3;
    if !has_similar_prefix || known_names.contains(&name) || upper_name == "STRAIGHTWAY_PORT" {
        return None;
    }
    let distances =
        known_names.iter().map(|variable| (strsim::osa_distance(&upper_name, variable), variable));
    let (distance, closest_name) = distances.min()?;
    let is_typo = distance <= closest_name.len().saturating_sub(PREFIX.len()).div_ceil(4);
    is_typo.then(|| {
        let message = format!("the variable {name} is not known and has no effect");
        if may_suggest(closest_name) {
            format!("{message}; {closest_name} may be meant")
        } else {
            message
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suggestion::mistyped;

    proptest::proptest! {
        #[test]
        fn no_variable_leads_to_format(word in mistyped(&["FORMAT"])) {
            let text = typo_warning(&format!("{PREFIX}{word}"), &["STRAIGHTWAY_FORMAT"]);
            assert!(!text.unwrap_or_default().contains("may be meant"));
        }
    }

    #[test]
    fn only_slips_are_named() {
        let known = ["STRAIGHTWAY_MIRROR", "STRAIGHTWAY_HOST"];
        for name in ["STRAIGHTWAY_MIRRORS", "straightway_mirror", "STRAIGHWAY_MIRROR"] {
            let warning = typo_warning(name, &known).expect(name);
            assert!(warning.ends_with("STRAIGHTWAY_MIRROR may be meant"), "{warning}");
        }
        for name in ["STRAIGHTWAY_HOST", "STRAIGHTWAY_PORT", "STRAIGHTWAY_SERVICE_HOST", "HOST"] {
            assert_eq!(typo_warning(name, &known), None);
        }
    }
}
