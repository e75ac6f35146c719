//! Refuses a `swarmlite.route` that would serve a host without the password or allow list that the service's Traefik
//! labels give it. The labels count even if no proxy reads them, because they show what the user expects.

use super::Rejection;
use crate::http_routes::routing::spec_input;
use model::{RoutePolicy, ServiceSpec};
use routes::{Route, ServiceInput};
use std::collections::BTreeSet;

/// Checks a spec that replaces `old`. A route that runs already stays, so that its service can still be changed.
pub(super) fn check(spec: &ServiceSpec, old: Option<&ServiceSpec>, policy: &RoutePolicy) -> Result<(), Rejection> {
    let bypassed = bypassed_routers(spec, policy);
    let known = old.filter(|_| !bypassed.is_empty()).map(|old| bypassed_routers(old, policy)).unwrap_or_default();
    let Some((route, router)) = bypassed.difference(&known).next() else {
        return Ok(());
    };
    Err(Rejection::Unprotected(format!(
        "the label {} would serve {route} without the password, allow list or other middleware of the Traefik router \
         {router}: remove that label and serve the router, or remove the router's labels to serve the host to everyone",
        labels::ROUTE
    )))
}

/// Returns the names of each native route, and of a stricter router whose requests it would receive.
fn bypassed_routers(spec: &ServiceSpec, policy: &RoutePolicy) -> BTreeSet<(String, String)> {
    if spec.routes.is_empty() {
        return BTreeSet::new();
    }
    let mut labels = spec.task.container().map(|container| container.labels.clone()).unwrap_or_default();
    labels.extend(spec.labels.clone());
    let (written, served) = (ServiceInput::from_traefik(&labels).read_alone(), spec_input(spec, policy).read_alone());
    let bypasses = |native: &Route, router: &Route| {
        let is_it = |own: &&Route| !own.is_native && own.name == router.name;
        let wins = served.routes.iter().find(is_it).is_some_and(|own| own.priority > native.priority);
        let has_host = native.rule.hosts().iter().any(|host| router.rule.hosts().iter().any(|own| own.overlaps(host)));
        has_host && !wins && !router.is_noop && router.is_stricter_than(&Route { is_active: true, ..native.clone() })
    };
    let natives = served.routes.iter().filter(|route| route.is_native);
    let pairs = natives.flat_map(|native| written.routes.iter().map(move |router| (native, router)));
    pairs.filter(|(native, router)| bypasses(native, router)).map(|(a, b)| (a.name.clone(), b.name.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn spec(host: &str, middleware: &str) -> ServiceSpec {
        let mut spec = model::testing::service("admin").spec;
        spec.routes = vec![format!("{host}=80").parse().unwrap()];
        let labels = [
            ("traefik.http.routers.admin.rule", "Host(`admin.test`)"),
            ("traefik.http.routers.admin.middlewares", middleware),
            ("traefik.http.middlewares.office.ipallowlist.sourcerange", "10.0.0.0/8"),
            ("traefik.http.middlewares.hint.headers.customresponseheaders.X-Hint", "1"),
        ];
        let container = Arc::make_mut(&mut spec.task).container_mut().unwrap();
        container.labels.extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        spec
    }

    #[test]
    fn native_route_may_not_drop_a_routers_protection() {
        let policy = RoutePolicy::default();
        for (host, middleware, is_accepted) in [
            ("admin.test", "office", false),
            ("admin.test/api", "office", false),
            ("admin.test", "unknown@file", false),
            ("admin.test", "hint", true),
            ("shop.test", "office", true),
        ] {
            let spec = spec(host, middleware);
            assert_eq!(check(&spec, None, &policy).is_ok(), is_accepted, "{host} {middleware}");
            assert!(check(&spec, Some(&spec), &policy).is_ok());
        }
    }
}
