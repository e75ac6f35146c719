//! `GET /swarmlite/routes` lists the routes of the built-in proxy. `POST /swarmlite/routes/check` reports whether the
//! built-in proxy can replace an existing Traefik service.

use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use convert::lookup;
use convert::secrets::certificate_scope;
use diagnostics::why::route_list::{self, RouteStatus};
use diagnostics::why::traefik_check;
use docker_api::{Failure, RouteCertificate, RouteCheck, RouteCheckRequest, RouteFinding, RouteSummary};
use features::access::Purpose;

/// `GET /swarmlite/routes`
pub(crate) async fn list(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let (snapshot, now) = (api.read_for(request, Purpose::Diagnosis).await?, api.now());
    let only = match request.query.get("service") {
        "" => None,
        target => Some(lookup::service(&snapshot, target)?.id.clone()),
    };
    let all = api.compute(move || route_list::list(&snapshot, certificate_scope, now)).await?;
    let selected = all.into_iter().filter(|route| only.as_ref().is_none_or(|id| *id == route.service.id));
    Ok(json(&selected.map(summary).collect::<Vec<_>>()))
}

/// `POST /swarmlite/routes/check`
pub(crate) async fn check(api: &Api, mut request: Request) -> Result<Reply, Failure> {
    let sent: RouteCheckRequest = request.json().await?;
    let (snapshot, now) = (api.read(&request).await?, api.now());
    let traefik = match sent.service.as_str() {
        "" => traefik_check::find_traefik(&snapshot).map_err(Failure::bad_request)?.cloned(),
        target => Some(lookup::service(&snapshot, target)?.clone()),
    };
    let service = traefik.as_ref().map(|service| service.spec.name.to_string()).unwrap_or_default();
    let file = sent.static_config.map(|text| text.0);
    let run = move || traefik_check::check(&snapshot, traefik.as_deref(), file.as_deref(), certificate_scope, now);
    let report = api.compute(run).await?.map_err(Failure::bad_request)?;
    let findings = report.findings.into_iter().map(|finding| RouteFinding {
        severity: finding.severity.as_str().to_owned(),
        subject: finding.subject,
        message: finding.message,
        fix: finding.fix,
    });
    Ok(json(&RouteCheck { service, routes: report.routes as u64, findings: findings.collect() }))
}

fn summary(route: RouteStatus) -> RouteSummary {
    let entry_points = [("http", route.entry_points.http), ("https", route.entry_points.https)];
    let certificates = route.certificates.into_iter();
    RouteSummary {
        name: route.name,
        protocol: if route.is_tcp { "tcp" } else { "http" }.to_owned(),
        rule: route.rule,
        hosts: route.hosts,
        entry_points: entry_points.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name.to_owned()).collect(),
        service_id: route.service.id.to_string(),
        service_name: route.service.spec.name.to_string(),
        port: route.port,
        backends: route.backends as u64,
        healthy_backends: route.healthy_backends as u64,
        certificates: certificates
            .map(|(host, at)| RouteCertificate { host, expires_at: at.map(convert::time) })
            .collect(),
        problems: route.problems,
    }
}
