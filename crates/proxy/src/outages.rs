//! Which failing servers matter to the present routes.
use std::time::Duration;

use crate::route::{OriginAddress, Routes};
use crate::upstream::counters::OriginStats;

/// How long the failure of a server counts that is no origin, such as the target of a redirect. It may never be asked again.
const LINKED_OUTAGE: Duration = Duration::from_mins(5);

/// Drops the outages of servers that the routes no longer ask, and marks those that leave a route without an origin.
pub(crate) fn judge(routes: &Routes, servers: &mut [OriginStats]) {
    let failing = servers.iter().filter(|server| server.outage.is_some());
    let failing: Vec<String> = failing.map(|server| server.origin.clone()).collect();
    if failing.is_empty() {
        return;
    }
    let online = routes.iter().map(|route| &route.settings).filter(|route| !route.offline);
    let origins: Vec<Vec<String>> =
        online.map(|route| route.origins.iter().map(counted_as).collect()).collect();
    for server in servers {
        let Some(outage) = &mut server.outage else { continue };
        let asking = || origins.iter().filter(|of_route| of_route.contains(&server.origin));
        outage.stops_route =
            asking().any(|of_route| of_route.iter().all(|origin| failing.contains(origin)));
        let is_linked = server.is_linked && outage.age < LINKED_OUTAGE && !origins.is_empty();
        if asking().next().is_none() && !is_linked {
            server.outage = None;
        }
    }
}

/// The name under which the requests to an origin are counted.
fn counted_as(origin: &OriginAddress) -> String {
    match origin {
        OriginAddress::Server { scheme, authority, .. } => {
            let usual = if scheme.as_str() == "https" { 443 } else { 80 };
            format!("{scheme}://{}:{}", authority.host(), authority.port_u16().unwrap_or(usual))
        }
        OriginAddress::Folder(folder) => folder.to_string_lossy().into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::RouteSettings;
    use crate::upstream::fault::{OriginFault, Outage};

    #[test]
    fn an_outage_counts_while_a_route_may_ask_the_server() {
        let route = |origins: &[&str]| {
            RouteSettings::new(origins.iter().map(|one| one.parse().expect("good")).collect())
        };
        let routes = Routes::new(vec![
            route(&["https://alone/a/"]),
            route(&["http://[::1]:81", "http://spare"]),
            RouteSettings { offline: true, ..route(&["http://offline"]) },
        ]);
        for (origin, is_linked, age_s, stops_route) in [
            ("https://alone:443", false, 9999, Some(true)),
            ("http://[::1]:81", false, 9999, Some(false)),
            ("http://offline:80", false, 0, None),
            ("http://former:80", false, 0, None),
            ("https://files:443", true, 0, Some(false)),
            ("https://files:443", true, 9999, None),
        ] {
            let (fault, age) = (OriginFault::Unreachable, Duration::from_secs(age_s));
            let outage = Some(Outage { fault, requests: 1, age, stops_route: false });
            let origin = origin.to_owned();
            let mut servers = [OriginStats { origin, outage, is_linked, ..OriginStats::default() }];
            judge(&routes, &mut servers);
            let found = servers[0].outage.map(|outage| outage.stops_route);
            assert_eq!(found, stops_route, "{}", servers[0].origin);
        }
    }
}
