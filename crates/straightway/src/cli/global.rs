//! Options for all commands: which node to talk to, and how to print.
use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};

use super::local_node::LocalNode;
use super::typed_path::typed_path;
use crate::client::address_of;

/// Options of every command that talks to a node.
#[derive(Debug, Clone, Args)]
pub(super) struct Global {
    /// Data listener of the node, if it is not that of ./straightway.toml
    #[arg(
        long,
        global = true,
        env = "STRAIGHTWAY_URL",
        default_value = "http://127.0.0.1:8080",
        value_name = "URL"
    )]
    pub(super) url: String,
    /// Admin listener of the node [default: that of ./straightway.toml, or the port after that of --url]
    #[arg(long, global = true, env = "STRAIGHTWAY_ADMIN_URL", value_name = "URL")]
    pub(super) admin_url: Option<String>,
    /// Certificates (PEM) to trust for https [default: those of the system]
    #[arg(long, global = true, env = "STRAIGHTWAY_CA_FILE", value_name = "FILE", value_parser = typed_path())]
    pub(super) ca_file: Option<PathBuf>,
    /// Print JSON for programs instead of text for people
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Print nothing but errors
    #[arg(long, short, global = true)]
    pub(super) quiet: bool,
    /// The node of the configuration file, or why that file is not used.
    #[arg(skip)]
    pub(super) local: Option<Result<LocalNode, String>>,
}

impl Global {
    /// Takes the addresses that no flag or variable gives from the configuration file, unless the given ones are of another node.
    pub(super) fn with_local_node(mut self, matches: &ArgMatches) -> Self {
        self.local = LocalNode::find();
        let Some(Ok(node)) = &self.local else { return self };
        let has_url = matches.value_source("url") != Some(ValueSource::DefaultValue);
        let given: Vec<_> = self.admin_url.iter().chain(has_url.then_some(&self.url)).collect();
        if !given.is_empty() && !given.iter().any(|url| node.listens_at(url)) {
            let file = node.file.display();
            self.local = Some(Err(format!("{file} is not used, because it has other addresses")));
            return self;
        }
        // A flag of the node may have put its admin listener at the next port. On loopback, commands try that and then the default.
        let tries_both =
            has_url && address_of(&self.url).is_some_and(|at| at.ip() == Ipv4Addr::LOCALHOST);
        if self.admin_url.is_none() && (node.has_admin || !tries_both) {
            self.admin_url = node.admin_url();
        }
        if let Some(url) = node.url().filter(|_| !has_url) {
            self.url = url;
        }
        self
    }
}
