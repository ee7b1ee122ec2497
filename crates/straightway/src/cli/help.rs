//! The layout of the help output. The top-level help shows an example and the commands in groups. For `serve`, `-h` shows the common flags,
//! and `--help` shows all flags, grouped as in docs/reference/settings.md.
use clap::{Arg, Command};

const EXAMPLE: &str = "\
Example, a mirror of Hugging Face that keeps one model:
  straightway serve --mirror huggingface --size 100GiB &
  straightway warm huggingface:ORG/MODEL --keep forever
  straightway ls huggingface:
  HF_ENDPOINT=http://127.0.0.1:8080/huggingface hf download ORG/MODEL";

const ABOUT_SERVE: &str = "\
Run a node: a mirror, a caching proxy or a store of files

Examples:
  straightway serve --mirror huggingface --mirror docker --size 100GiB
  straightway serve --origin http://127.0.0.1:3000 --listen 127.0.0.1:9000

'serve -h' shows only the common flags. An index of all flags is at the end.";

/// The command groups in the top-level help, in display order, as `(heading, space-separated commands)`.
const COMMAND_GROUPS: &[(&str, &str)] = &[
    ("Mirror models, images and packages", "serve warm ls stat tag env"),
    ("Back up, or supply an air-gapped site", "export import verify"),
    ("Clean up", "du prune rm purge"),
    ("See what happens", "history watch top explain"),
    ("Store your own files", "put sync get"),
    ("Operate nodes", "check reload confirm cluster fsck"),
    ("Tools", "bench probe completions man"),
];

/// The flags that `-h` shows.
const COMMON_FLAGS: &str =
    "origin mirror offline listen admin tls-cert tls-key cache size token-file access-log config";

/// The flag groups in the help of `serve`, in display order, as `(heading, space-separated flags)`.
const FLAG_GROUPS: &[(&str, &str)] = &[
    (
        "Origins and protocols",
        "origin mirror offline host-header origin-ca-file proxy no-proxy fill-connections web protocol",
    ),
    (
        "Listeners and connections",
        "listen listen-plain admin admin-tls monitor s3 tls-cert tls-key http2 host public-url workers max-connections header-timeout \
         send-timeout idle-timeout drain-timeout",
    ),
    (
        "The cache",
        "cache size max-object ttl memory index-memory keep-header format block-size io mmap-threshold sendfile adaptive \
         verify-ahead scrub-rate",
    ),
    (
        "Access",
        "token-file private allow-clients read-token-file insecure allow-origin origins proxy-protocol trust-proxy limit-requests limit-burst \
         limit-bandwidth",
    ),
    (
        "Logs and events",
        "log-format access-log node-name feed-history feed-subscribers feed-window feed-heartbeat feed-optimizer",
    ),
    (
        "Cluster",
        "cluster join cluster-peers cluster-secret-file data-dir cluster-listen cluster-advertise cluster-discover copies repair-after \
         serve-without-majority cluster-compress log-entries catalogue-memory",
    ),
    ("Configuration file", "config print-config"),
];

/// Adds an example and the grouped command list to the top-level help. Manual pages and shell completions are not affected.
pub(super) fn with_overview(program: Command) -> Command {
    let header_style = *program.get_styles().get_header();
    let literal_style = *program.get_styles().get_literal();
    let render_group = |&(heading, names): &(&str, &str)| {
        let commands = names.split(' ').filter_map(|name| program.find_subcommand(name));
        let mut lines = vec![format!(" {header_style}{heading}:{header_style:#}")];
        lines.extend(commands.map(|command| {
            let about = command.get_about().map_or_default(ToString::to_string);
            format!("  {literal_style}{:<13}{literal_style:#}{about}", command.get_name())
        }));
        lines.join("\n")
    };
    // Match clap's own layout, which scripts parse: commands are indented by two spaces, and the list ends at the first line without a
    // leading space. The blank line between groups therefore contains a space.
    let groups = COMMAND_GROUPS.iter().map(render_group).collect::<Vec<_>>().join("\n \n");
    program.after_help(EXAMPLE).help_template(format!(
        "{{about}}{{after-help}}\n\n{{usage-heading}} {{usage}}\n\n{header_style}Commands:{header_style:#}\n{groups}\n\n\
         {header_style}Options:{header_style:#}\n{{options}}\n\n'straightway help COMMAND' shows the options of a command."
    ))
}

/// Sorts the flags of `serve` into their groups.
pub(super) fn group_flags(mut serve: Command) -> Command {
    for &(heading, names) in FLAG_GROUPS {
        for (index, name) in names.split(' ').enumerate() {
            let flag = serve.get_arguments().find(|flag| flag.get_long() == Some(name));
            let Some(id) = flag.map(|flag| flag.get_id().to_string()) else { continue };
            let is_common = COMMON_FLAGS.split(' ').any(|common| common == name);
            // `mut_arg` moves the flag to the end of clap's list. clap orders headings by their first flag, so the headings end up in the
            // order of `FLAG_GROUPS`.
            serve = serve.mut_arg(id, |flag| {
                let flag = flag.help_heading(heading).display_order(index);
                if is_common { flag } else { only_in_long_help(flag) }
            });
        }
    }
    serve.long_about(ABOUT_SERVE).after_long_help(render_flag_index())
}

/// Renders a compact list of all `serve` flags that fits on one screen.
fn render_flag_index() -> String {
    let groups = FLAG_GROUPS
        .iter()
        .map(|(heading, names)| format!(" {heading}:\n  --{}", names.replace(' ', " --")));
    format!("Index:\n{}", groups.collect::<Vec<_>>().join("\n"))
}

fn only_in_long_help(flag: Arg) -> Arg {
    // Set the long help explicitly, because the manual page omits the short help of a flag that is hidden from `-h`.
    let text = flag.get_long_help().or(flag.get_help()).cloned().unwrap_or_default();
    flag.long_help(text).hide_short_help(true)
}
