//! `serve`: runs a node.
use std::io::{IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use futures_util::FutureExt as _;
use straightway_cache::MemoryStats;
use tracing_subscriber::EnvFilter;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::log_escapes::{EscapedFields, EscapedJson};
use super::mirrors;
use super::output::{escape_controls, print_line};
use super::several::RepeatableOptions;
use super::typed_path::path_parser;
use crate::auth::Tokens;
use crate::config::file;
use crate::config::groups::Settings;
use crate::config::idle;
use crate::config::listing;
use crate::config::options::{ConfigError, MoreOptions};
use crate::config::settings::RouteSettings;
use crate::config::sources::ConfigSources;
use crate::config::units::human_bytes;
use crate::node::{self, Ready};
use crate::server::inherited::InheritedSockets;
use crate::shown::count_with_noun;

/// Client flags that `serve` parses but does not use, each with a hint about what the user probably meant.
const CLIENT_FLAG_HINTS: [(&str, &str); 4] = [
    ("url", "use --listen for the node's address, or --origin for a server to fetch from"),
    ("admin_url", "use --admin"),
    ("json", "use --log-format json"),
    ("quiet", "set STRAIGHTWAY_LOG=error"),
];

/// Arguments of `serve`.
#[derive(Debug, Args)]
pub(super) struct ServeArgs {
    /// Configuration file [default: ./straightway.toml if it exists]
    #[arg(long, env = "STRAIGHTWAY_CONFIG", value_name = "FILE", value_parser = path_parser())]
    config: Option<PathBuf>,
    /// Print all settings with their values as a configuration file, and exit
    #[arg(long)]
    print_config: bool,
    #[command(flatten)]
    options: RepeatableOptions,
    #[command(flatten)]
    more: MoreOptions,
}

impl ServeArgs {
    /// Runs the node until it stops. `warnings` are logged at the start.
    pub(super) fn run(
        mut self,
        global: &GlobalOptions,
        matches: &ArgMatches,
        warnings: &[String],
    ) -> Result<(), CommandFailure> {
        // Take the inherited sockets first, while the process still has only one thread.
        let inherited_sockets = InheritedSockets::take()?;
        let is_on_command_line =
            |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        // Trust `--ca-file` for origins only if it was given on the command line. `STRAIGHTWAY_CA_FILE` tells client commands which nodes
        // to trust, so exporting it must not make the node trust more origins.
        if let Some(file) = global.ca_file.as_ref().filter(|_| is_on_command_line("ca_file")) {
            self.more.origin_ca_file = Some(file.to_string_lossy().into_owned());
        }
        let sources =
            ConfigSources { file: self.config, options: self.options.0, more_options: self.more };
        let loaded_config = sources.read()?;
        if self.print_config {
            let text =
                listing::render(&loaded_config.options, &loaded_config.more_options).map_err(
                    |error| ConfigError::Value { key: "config", message: error.to_string() },
                )?;
            print_line(text.trim_end())?;
            return Ok(());
        }
        let tracing = log_to_stderr(loaded_config.settings.events.json_log);
        for warning in warnings.iter().chain(&loaded_config.warnings()) {
            tracing::warn!("{warning}");
        }
        for (id, advice) in CLIENT_FLAG_HINTS {
            if is_on_command_line(id) {
                tracing::warn!("--{} has no effect on serve; {advice}", id.replace('_', "-"));
            }
        }
        let settings = &loaded_config.settings;
        explain_ttl(settings);
        let routes = settings.live.routing.routes.clone();
        if !sources.more_options.mirror.is_empty() {
            warn_of_mirrors(&routes, loaded_config.more_options.route.len());
        }
        if !sources.more_options.origin.is_empty() {
            warn_of_origin(&routes);
        }
        // Warn here only if `--host-header` or `--origin` is involved. If the configuration file alone causes the problem, its warnings
        // already report it.
        if let Some(reason) = loaded_config.more_options.host_header_warning()
            && (sources.more_options.host_header.is_some()
                || !sources.more_options.origin.is_empty())
        {
            tracing::warn!("--host-header {reason}");
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut summary_result = Ok(());
        let tokens = Tokens::new(&settings.live.access);
        let cache_file = settings.storage.path.clone();
        let size_before = file_len(&cache_file);
        let has_max_object = settings.storage.max_object.is_some();
        let node_future = node::run_from(loaded_config, sources, inherited_sockets, |ready| {
            let file_sizes = (size_before, file_len(&cache_file));
            let max_response =
                if has_max_object { ready.cache.max_object } else { ready.cache.capacity / 8 * 7 };
            mirrors::warn_of_small_cache(&routes, max_response, has_max_object);
            summary_result =
                print_startup_summary(ready, file_sizes, max_response, &routes, &tokens);
        });
        let run_result = runtime.block_on(node_future.boxed_local());
        tracing.shutdown();
        // The node has stopped. Limit the wait, so that a thread still blocked on reading a settings file cannot keep the process alive.
        runtime.shutdown_timeout(Duration::from_secs(1));
        run_result?;
        Ok(summary_result?)
    }
}

/// On a node with origins, points out that `ttl` applies only to uploaded objects, unless a warning has said so.
fn explain_ttl(settings: &Settings) {
    let has_warning = idle::warnings(settings).iter().any(|(key, _)| *key == "ttl");
    if !has_warning && !settings.storage.ttl.is_zero() && settings.live.routing.has_origins() {
        tracing::info!("ttl holds only for objects that clients PUT; {}", idle::ROUTE_TTL_HINT);
    }
}

/// Warns about `--mirror` routes that conflict with an earlier route or have several URLs. The first `file_route_count` entries of
/// `routes` come from the configuration file, and the `--mirror` routes follow.
fn warn_of_mirrors(routes: &[RouteSettings], file_route_count: usize) {
    let route_refs: Vec<&RouteSettings> = routes.iter().collect();
    for (index, route) in routes.iter().enumerate().skip(file_route_count) {
        let Some(mirror) = &route.mirror else { continue };
        let conflict = file::route_conflict_warning(&route_refs[..=index], |earlier_index| {
            describe_route(&routes[earlier_index], earlier_index < file_route_count)
        });
        for warning in conflict.into_iter().chain(file::failover_warning(route)) {
            tracing::warn!("--mirror {}: {warning}", mirror.preset.about().name);
        }
    }
}

/// Describes `route` for a warning about conflicting routes. `is_from_file` is true if the route is known to come from a `[[route]]` table
/// in the configuration file.
fn describe_route(route: &RouteSettings, is_from_file: bool) -> String {
    match route.mirror.as_ref().filter(|_| !is_from_file) {
        Some(mirror) => format!("the mirror {}", mirror.preset.about().name),
        None => "a [[route]] of the configuration file".to_owned(),
    }
}

/// Logs warnings about the route that `--origin` adds after all others: a conflict with an earlier route, or a missing folder.
fn warn_of_origin(routes: &[RouteSettings]) {
    let route_refs: Vec<&RouteSettings> = routes.iter().collect();
    let conflict_warning = file::route_conflict_warning(&route_refs, |earlier_index| {
        describe_route(&routes[earlier_index], false)
    });
    let folder_warnings = route_refs
        .last()
        .map_or(&[][..], |last| &last.origins)
        .iter()
        .filter_map(file::missing_folder_warning);
    for warning in conflict_warning.into_iter().chain(folder_warnings) {
        tracing::warn!("--origin: {warning}");
    }
}

/// A handle for flushing and shutting down the OpenTelemetry exporter after the node stops.
#[must_use]
struct TracingHandle {
    #[cfg(feature = "otel")]
    spans: Option<crate::cli::spans::SpanExport>,
}

impl TracingHandle {
    fn shutdown(self) {
        let Self {
            #[cfg(feature = "otel")]
            spans,
        } = self;
        #[cfg(feature = "otel")]
        if let Some(spans) = spans {
            spans.shutdown();
        }
    }
}

/// Appends `iroh=warn` to the log `filter` if its default level is `info` and it does not mention iroh, the cluster's networking library.
/// This saves work: at `info`, iroh formats a span for every packet sent and enters one whenever a connection is polled.
fn with_quiet_iroh(filter: &str) -> String {
    let is_info = filter.split(',').any(|directive| directive.eq_ignore_ascii_case("info"));
    if is_info && !filter.contains("iroh") {
        format!("{filter},iroh=warn")
    } else {
        filter.to_owned()
    }
}

fn log_to_stderr(json: bool) -> TracingHandle {
    use tracing_subscriber::Layer;
    use tracing_subscriber::layer::SubscriberExt;
    use tracing_subscriber::util::SubscriberInitExt;
    let filter = std::env::var("STRAIGHTWAY_LOG")
        .ok()
        .and_then(|filter| EnvFilter::builder().parse(with_quiet_iroh(&filter)).ok())
        .unwrap_or_else(|| EnvFilter::new(with_quiet_iroh("info")));
    // Silently drop log lines that cannot be written. The terminal may be closed, and printing an error about that would terminate the
    // node.
    let mut log_layer =
        tracing_subscriber::fmt::layer().with_writer(std::io::stderr).log_internal_errors(false);
    if !std::io::stderr().is_terminal() {
        // Disable colours, because escape codes do not belong in a file or a journal. They are on by default unless `NO_COLOR` is set.
        log_layer.set_ansi(false);
    }
    let log_layer = if json {
        log_layer.json().with_writer(|| EscapedJson).boxed()
    } else {
        log_layer.fmt_fields(EscapedFields).boxed()
    };
    let registry = tracing_subscriber::registry().with(log_layer.with_filter(filter));
    #[cfg(feature = "otel")]
    {
        let (layer, spans) = crate::cli::spans::start();
        // Add the layer only if it exists. Passing `None` as a layer would make the registry create even the spans that the log filter
        // rejects.
        let _init_result = match layer {
            Some(layer) => registry.with(layer).try_init(),
            None => registry.try_init(),
        };
        TracingHandle { spans }
    }
    #[cfg(not(feature = "otel"))]
    {
        // The result can be ignored: the global subscriber is set once per process, and only here.
        let _init_result = registry.try_init();
        TracingHandle {}
    }
}

/// Returns the length of the cache file, which is 0 for a block device, or `None` if it is missing.
fn file_len(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|file| file.len())
}

/// Prints the startup summary: the listeners, the cache's state, the routes and mirrors, and finally `READY`. `file_sizes` is the cache
/// file's length before and after startup. `max_response` is the size limit for caching a response of known length.
fn print_startup_summary(
    ready: &Ready,
    file_sizes: (Option<u64>, Option<u64>),
    max_response: u64,
    routes: &[RouteSettings],
    tokens: &Tokens,
) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    let scheme = if ready.tls { "https" } else { "http" };
    for address in &ready.data {
        writeln!(out, "listening data {scheme}://{address}")?;
    }
    for address in &ready.plain {
        writeln!(out, "listening data http://{address}")?;
    }
    if let Some(address) = ready.s3 {
        writeln!(out, "listening s3 {scheme}://{address}")?;
    }
    writeln!(out, "listening admin http://{}", ready.admin)?;
    if let Some(address) = ready.admin_tls {
        writeln!(out, "listening admin-tls https://{address}")?;
    }
    if let Some(address) = ready.monitor {
        writeln!(out, "listening monitor http://{address}")?;
    }
    if let Some(member) = &ready.cluster {
        writeln!(out, "listening cluster udp://{}, member {}", member.address, member.id)?;
        if let Some(ticket) = &member.ticket {
            writeln!(out, "join with: straightway serve --join {ticket}")?;
        }
    }
    let cache = &ready.cache;
    let storage_text = match file_sizes {
        _ if ready.disk_count > 1 => count_with_noun(ready.disk_count, "disk"),
        (_, None) => "1 disk".to_owned(),
        (_, Some(0)) => "block device".to_owned(),
        (Some(old_len), Some(new_len)) if old_len > 0 && old_len < new_len => {
            format!("{} file, grown from {}", human_bytes(new_len), human_bytes(old_len))
        }
        (_, Some(new_len)) => format!("{} file", human_bytes(new_len)),
    };
    let response_note = if max_response > cache.max_object {
        format!(", responses of known length up to {}", human_bytes(max_response))
    } else {
        String::new()
    };
    writeln!(
        out,
        "cache {storage_text}, {} for data in {} regions of {}, objects up to {}{response_note}",
        human_bytes(cache.capacity),
        cache.regions,
        human_bytes(cache.region_size),
        human_bytes(cache.max_object),
    )?;
    writeln!(
        out,
        "index {}, {} of at most {}, recovered in {:.1} ms",
        count_with_noun(cache.recovered_objects, "object"),
        human_bytes(cache.index_bytes),
        human_bytes(cache.index_limit),
        cache.recovery_us as f64 / 1000.0,
    )?;
    writeln!(out, "{}", memory_line(&ready.memory))?;
    let yes = |yes| if yes { "yes" } else { "no" };
    writeln!(
        out,
        "io {}, direct writes {}, mapping {}, sendfile {}, {}",
        cache.engine,
        yes(cache.direct),
        yes(cache.mapped),
        yes(cache.sendfile),
        count_with_noun(ready.workers, "network thread"),
    )?;
    for line in super::routes::format_lines(routes) {
        writeln!(out, "{}", escape_controls(&straightway_proxy::redacted(&line)))?;
    }
    if let Some(url) = &ready.public_url {
        for line in mirrors::format_lines(routes, tokens, url) {
            writeln!(out, "{line}")?;
        }
    }
    if routes.iter().any(|route| route.offline) {
        writeln!(out, "offline: no origin is asked, and only stored responses are served")?;
    }
    writeln!(out, "READY")?;
    out.flush()
}

fn memory_line(memory: &MemoryStats) -> String {
    if memory.setting == 0 {
        return "memory 0 for large objects, which pass through the page cache".to_owned();
    }
    let line = format!("memory up to {} for large objects", human_bytes(memory.setting));
    // Ignore a difference of less than 2 MiB, because the limit is rounded down to a multiple of that size.
    if memory.setting.saturating_sub(memory.limit) < 2 << 20 {
        return line;
    }
    format!("{line}, of which {} can be used now", human_bytes(memory.limit))
}

#[cfg(test)]
mod tests {
    #[test]
    fn info_includes_iroh_only_by_name() {
        for filter in ["info", "INFO", "straightway=debug,info"] {
            assert_eq!(super::with_quiet_iroh(filter), format!("{filter},iroh=warn"));
        }
        for filter in ["", "off", "error", "debug", "straightway=info", "info,iroh=info"] {
            assert_eq!(super::with_quiet_iroh(filter), filter);
        }
    }

    #[test]
    fn defaults_are_the_published_ones() {
        let defaults = crate::config::settings::NodeSettings::default();
        assert_eq!(defaults.listen[0].to_string(), "127.0.0.1:8080");
        assert_eq!(defaults.admin.to_string(), "127.0.0.1:8081");
        assert_eq!(defaults.size, 1 << 30);
        assert_eq!(defaults.cache.to_str(), Some("./straightway.cache"));
    }
}
