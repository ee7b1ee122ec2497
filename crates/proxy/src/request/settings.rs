//! Accessors for the route settings that apply to a request.
use super::ProxyRequest;
use crate::route::RouteSettings;

impl ProxyRequest {
    /// The settings of the request's route.
    pub(crate) fn settings(&self) -> &RouteSettings {
        &self.route.settings
    }

    /// Whether the request's route is offline, so that its origin is never asked.
    pub(crate) fn is_offline(&self) -> bool {
        self.route.settings.offline
    }

    /// The path under which the node serves the request's route.
    pub(crate) fn route_path(&self) -> &str {
        &self.route.settings.path
    }
}
