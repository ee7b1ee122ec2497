//! Decides which server outages are still relevant to the current routes.
use std::time::Duration;

use crate::route::{OriginAddress, RouteSettings, Routes};
use crate::upstream::counters::OriginStats;

/// How long an outage is reported for a server that may never be contacted again, such as a redirect target or the backup of a healthy
/// origin.
const IDLE_OUTAGE_LIFETIME: Duration = Duration::from_mins(5);

/// Updates the outages in `servers` for the current routes. Clears an outage if it no longer affects any route. Sets `is_mirrored` if a
/// mirror uses the failing server. Sets `stops_route` if a non-mirror route uses that server and has no working origin left.
pub(crate) fn classify_outages(routes: &Routes, servers: &mut [OriginStats]) {
    let failing_servers = servers.iter().filter(|server| server.outage.is_some());
    let failing_servers: Vec<String> =
        failing_servers.map(|server| server.origin.clone()).collect();
    if failing_servers.is_empty() {
        return;
    }
    let online_routes = routes.iter().map(|route| &route.settings).filter(|route| !route.offline);
    let origins: Vec<(Vec<String>, bool)> = online_routes
        .map(|route| (origin_names(route).collect(), route.mirror.is_some()))
        .collect();
    for server in servers {
        let Some(outage) = &mut server.outage else { continue };
        let affected_routes =
            || origins.iter().filter(|(route_origins, _)| route_origins.contains(&server.origin));
        outage.is_mirrored = affected_routes().any(|(_, is_mirror)| *is_mirror);
        outage.stops_route = affected_routes().any(|(route_origins, is_mirror)| {
            !is_mirror && route_origins.iter().all(|origin| failing_servers.contains(origin))
        });
        let is_tried_next = affected_routes().any(|(route_origins, _)| {
            let mut earlier_origins =
                route_origins.iter().take_while(|origin| **origin != server.origin);
            earlier_origins.all(|origin| failing_servers.contains(origin))
        });
        let may_be_contacted =
            affected_routes().next().is_some() || server.is_linked && !origins.is_empty();
        if !(is_tried_next || may_be_contacted && outage.age < IDLE_OUTAGE_LIFETIME) {
            server.outage = None;
        }
    }
}

/// Whether all origins of a route are failing.
pub(crate) fn are_all_failing(route: &RouteSettings, servers: &[OriginStats]) -> bool {
    origin_names(route)
        .all(|name| servers.iter().any(|server| server.origin == name && server.outage.is_some()))
}

fn origin_names(route: &RouteSettings) -> impl Iterator<Item = String> {
    route.origins.iter().map(OriginAddress::name_in_statistics)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::fault::{OriginFault, Outage};

    #[test]
    fn an_outage_counts_while_a_route_may_ask_the_server() {
        let route = |origins: &[&str]| {
            RouteSettings::new(origins.iter().map(|origin| origin.parse().expect("good")).collect())
        };
        let routes = Routes::new(vec![
            route(&["https://alone/a/"]),
            route(&["http://[::1]:81", "http://spare"]),
            RouteSettings { offline: true, ..route(&["http://offline"]) },
        ]);
        for (origin, is_linked, age_s, stops_route) in [
            ("https://alone:443", false, 9999, Some(true)),
            ("http://[::1]:81", false, 9999, Some(false)),
            ("http://spare:80", false, 0, Some(false)),
            ("http://spare:80", false, 9999, None),
            ("http://offline:80", false, 0, None),
            ("http://former:80", false, 0, None),
            ("https://files:443", true, 0, Some(false)),
            ("https://files:443", true, 9999, None),
        ] {
            let age = Duration::from_secs(age_s);
            let outage = Some(Outage {
                fault: OriginFault::Unreachable,
                requests: 1,
                age,
                stops_route: false,
                is_mirrored: false,
            });
            let origin = origin.to_owned();
            let mut servers = [OriginStats { origin, outage, is_linked, ..OriginStats::default() }];
            classify_outages(&routes, &mut servers);
            let found = servers[0].outage.map(|outage| outage.stops_route);
            assert_eq!(found, stops_route, "{}", servers[0].origin);
        }
    }
}
