//! The help of `serve`: `-h` shows the common flags, and `--help` all of them, in the groups of docs/reference/settings.md.
use clap::{Arg, Command};

/// The flags that `-h` shows.
const COMMON: &str =
    "origin mirror offline listen admin tls-cert tls-key cache size token-file access-log config";

/// Each heading with its flags, in the order in which they are shown.
const GROUPS: &[(&str, &str)] = &[
    (
        "Origins and protocols",
        "origin mirror offline host-header origin-ca-file proxy no-proxy fill-connections web protocol",
    ),
    (
        "Listeners and connections",
        "listen listen-plain admin monitor s3 tls-cert tls-key http2 host public-url workers max-connections header-timeout send-timeout \
         idle-timeout drain-timeout",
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

/// Sorts the flags of `serve` into their groups.
pub(super) fn in_groups(mut serve: Command) -> Command {
    for &(heading, names) in GROUPS {
        for (place, name) in names.split(' ').enumerate() {
            let flag = serve.get_arguments().find(|flag| flag.get_long() == Some(name));
            let Some(id) = flag.map(|flag| flag.get_id().to_string()) else { continue };
            let is_common = COMMON.split(' ').any(|common| common == name);
            // This moves the flag to the end, and headings are shown in the order of their first flags.
            serve = serve.mut_arg(id, |flag| {
                let flag = flag.help_heading(heading).display_order(place);
                if is_common { flag } else { only_in_long_help(flag) }
            });
        }
    }
    serve
}

fn only_in_long_help(flag: Arg) -> Arg {
    // The manual page leaves out the short text of such a flag.
    let text = flag.get_long_help().or(flag.get_help()).cloned().unwrap_or_default();
    flag.long_help(text).hide_short_help(true)
}
