//! `check`: shows the faults of a configuration file before a node is started with it.
use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::output::{escape_controls, print_json, print_line};
use crate::config::file::{ConfigFile, ConfigFinding};
use crate::config::groups::Settings;
use crate::config::idle;
use crate::config::options::DEFAULT_FILE;
use crate::node::check_start;

/// Arguments of `check`.
#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// Configuration file
    #[arg(value_name = "FILE", default_value = DEFAULT_FILE)]
    file: PathBuf,
}

impl CheckArgs {
    pub(super) fn run(&self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let mut file = ConfigFile::read(Some(&self.file))?;
        check_start(&mut file);
        if let (Ok(node_settings), Ok(extra_settings)) =
            (file.options.settings(), file.more_options.settings())
        {
            for (key, warning) in idle::warnings(&Settings::new(node_settings, extra_settings)) {
                file.add_finding(key, warning, true);
            }
        }
        let (warnings, errors): (Vec<&ConfigFinding>, Vec<&ConfigFinding>) =
            file.findings.iter().partition(|finding| finding.is_warning);
        if global.json {
            print_json(&json!({ "file": self.file, "errors": errors, "warnings": warnings }))?;
        } else {
            let path = escape_controls(&self.file.display().to_string());
            for finding in &file.findings {
                print_line(&format!("{path}:{}", escape_controls(&finding.to_string())))?;
            }
            if errors.is_empty() && !global.quiet {
                let routes = match file.more_options.route.len() + count_mirrors(&file) {
                    0 => "no routes".to_owned(),
                    1 => "1 route".to_owned(),
                    count => format!("{count} routes"),
                };
                print_line(&format!("{path} can be used: {routes}"))?;
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(CommandFailure::Printed) }
    }
}

/// Counts the routes that the `mirror` setting creates.
fn count_mirrors(file: &ConfigFile) -> usize {
    let routes = file.more_options.settings().unwrap_or_default().routes;
    routes.iter().skip(file.more_options.route.len()).filter(|route| route.mirror.is_some()).count()
}
