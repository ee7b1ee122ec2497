//! Exports request spans to the OpenTelemetry collector at `OTEL_EXPORTER_OTLP_ENDPOINT`, using OTLP over HTTP. Disabled if that variable
//! is unset.
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing::Subscriber;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, filter_fn};
use tracing_subscriber::layer::Filter;
use tracing_subscriber::registry::LookupSpan;

/// The exporter, which sends spans in batches from a thread of its own.
pub(super) struct SpanExport(SdkTracerProvider);

impl SpanExport {
    /// Flushes the remaining spans to the collector and shuts down the exporter.
    pub(super) fn shutdown(self) {
        if let Err(error) = self.0.shutdown() {
            tracing::warn!(%error, "the last spans could not be sent");
        }
    }
}

/// Creates the tracing layer and the exporter that send request spans to OpenTelemetry, if a collector is configured.
pub(super) fn start<S>() -> (Option<impl Layer<S>>, Option<SpanExport>)
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    if std::env::var_os("OTEL_EXPORTER_OTLP_ENDPOINT").is_none() {
        return (None, None);
    }
    // Install `ring` as the process's default TLS provider, which the exporter's HTTP client uses. An error only means that a provider is
    // already installed.
    let _ = crate::crypto::crypto_provider().install_default();
    let exporter = match opentelemetry_otlp::SpanExporter::builder().with_http().build() {
        Ok(exporter) => exporter,
        Err(error) => {
            eprintln!("error: spans cannot be exported: {error}");
            return (None, None);
        }
    };
    let resource = Resource::builder().with_service_name("straightway").build();
    let provider =
        SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource).build();
    let tracer = provider.tracer("straightway");
    let layer = tracing_opentelemetry::layer().with_tracer(tracer).with_filter(own_spans());
    (Some(layer), Some(SpanExport(provider)))
}

/// Selects the node's spans without the log events in them. An event may quote a signed URL, which only the log's formatter redacts.
fn own_spans<S>() -> impl Filter<S> {
    filter_fn(|metadata| {
        metadata.is_span()
            && metadata.target().starts_with("straightway")
            && *metadata.level() <= LevelFilter::DEBUG
    })
    .with_max_level_hint(LevelFilter::DEBUG)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tracing_subscriber::fmt::format::FmtSpan;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn a_span_is_exported_without_its_log_events() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let layer = tracing_subscriber::fmt::layer()
            .with_writer(Arc::new(file.reopen().expect("opened")))
            .with_span_events(FmtSpan::CLOSE)
            .with_filter(own_spans());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            let _entered = tracing::debug_span!("request").entered();
            tracing::debug!(key = "/a?sig=s3cret", "a response is not stored");
        });
        let exported = std::fs::read_to_string(file.path()).expect("read");
        assert!(exported.contains("request") && !exported.contains("s3cret"), "{exported}");
    }
}
