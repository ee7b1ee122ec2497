//! Detects misspelled `STRAIGHTWAY_*` environment variables.
use clap::Command;

use crate::suggestion::may_suggest;

const PREFIX: &str = "STRAIGHTWAY_";
/// Environment variables that have no corresponding command-line flag.
const VARIABLES_WITHOUT_FLAG: [&str; 2] = ["STRAIGHTWAY_LOG", "STRAIGHTWAY_LOGIN"];

/// Returns a warning for each environment variable that looks like a misspelled `STRAIGHTWAY_*` variable.
pub(super) fn warnings(command: &Command) -> Vec<String> {
    let mut known = VARIABLES_WITHOUT_FLAG.to_vec();
    collect_variables(command, &mut known);
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names.filter_map(|name| typo_warning(&name, &known)).collect()
}

fn collect_variables<'a>(command: &'a Command, known: &mut Vec<&'a str>) {
    known.extend(command.get_arguments().filter_map(|flag| flag.get_env()?.to_str()));
    command.get_subcommands().for_each(|inner| collect_variables(inner, known));
}

/// Returns a warning if `name` looks like a misspelling of a `known` environment variable. Other unknown names are ignored, because other
/// programs may set them. For example, Kubernetes sets `STRAIGHTWAY_PORT` for a service called `straightway`.
fn typo_warning(name: &str, known: &[&str]) -> Option<String> {
    let typed = name.to_ascii_uppercase();
    let is_ours = strsim::osa_distance(typed.get(..PREFIX.len())?, PREFIX) <= 3;
    if !is_ours || known.contains(&name) || typed == "STRAIGHTWAY_PORT" {
        return None;
    }
    let distances = known.iter().map(|variable| (strsim::osa_distance(&typed, variable), variable));
    let (distance, meant) = distances.min()?;
    let is_slip = distance <= meant.len().saturating_sub(PREFIX.len()).div_ceil(4);
    is_slip.then(|| {
        let unknown = format!("the variable {name} is not known and has no effect");
        if may_suggest(meant) { format!("{unknown}; {meant} may be meant") } else { unknown }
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
