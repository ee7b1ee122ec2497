//! Options for all commands: which node to talk to, and how to print.
use std::path::PathBuf;

use clap::Args;

use super::local_node::LocalNode;
use super::typed_path::path_parser;

/// Options of every command that talks to a node.
#[derive(Debug, Clone, Args)]
pub(super) struct GlobalOptions {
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
    #[arg(long, global = true, env = "STRAIGHTWAY_CA_FILE", value_name = "FILE", value_parser = path_parser())]
    pub(super) ca_file: Option<PathBuf>,
    /// Print JSON for programs instead of text for people
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Print nothing but errors
    #[arg(long, short, global = true)]
    pub(super) quiet: bool,
    /// The node described by the local configuration file, or the reason why that file is ignored. `None` if no file was read.
    #[arg(skip)]
    pub(super) local: Option<Result<LocalNode, String>>,
}
