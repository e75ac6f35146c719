//! Service flags that Docker does not have. Their values are stored in service labels. This module handles the flags
//! whose values must be converted, merged or validated first.

use super::flags::Flags;
use super::removal::{Removals, remove_matching};
use crate::error::CliError;
use docker_api::ServiceSpec;
use labels::{CRON_SCHEDULE, DEVICES, PRIVILEGED, ROUTE};
use model::NativeRoute;

/// Flags that require a schedule.
const SCHEDULE_FLAGS: [&str; 4] = ["timezone", "missed-run-window", "concurrency-policy", "run-history"];

/// Returns the label value for `--autoscale`. `off` becomes an empty string, which removes the label. Other values are
/// passed on for the daemon to validate.
pub(super) fn autoscale_options(text: &str) -> Result<String, String> {
    Ok(if text == "off" { String::new() } else { text.to_owned() })
}

/// Applies `--privileged`.
pub(super) fn privileged(flags: &Flags, _: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    spec.labels.remove(PRIVILEGED);
    if flags.switch("privileged") {
        spec.labels.insert(PRIVILEGED.to_owned(), "true".to_owned());
    }
    Ok(())
}

/// Applies `--device`. All devices are stored in one label and identified by their host path.
pub(super) fn devices(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    fn host(device: &str) -> &str {
        device.split(':').next().unwrap_or_default()
    }
    let text = spec.labels.remove(DEVICES).unwrap_or_default();
    let mut devices: Vec<String> = text.split(',').filter(|d| !d.is_empty()).map(str::to_owned).collect();
    removals.remove_each(flags, "device-rm", |named| remove_matching(&mut devices, |d| host(d) == host(named)));
    for new in flags.many::<String>("device") {
        devices.retain(|d| host(d) != host(&new));
        devices.push(new);
    }
    if !devices.is_empty() {
        spec.labels.insert(DEVICES.to_owned(), devices.join(","));
    }
    Ok(())
}

/// Applies `--route`. All routes are stored in one label and identified by host and path.
pub(super) fn routes(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let text = spec.labels.remove(ROUTE).unwrap_or_default();
    // Keep invalid entries that other clients wrote, so that the daemon rejects them and reports why.
    let route_key = |route: &str| {
        route.parse::<NativeRoute>().map_or(route.to_owned(), |r| NativeRoute { port: None, ..r }.to_string())
    };
    let mut routes: Vec<String> = text.split(',').map(str::trim).filter(|r| !r.is_empty()).map(str::to_owned).collect();
    removals.remove_each(flags, "route-rm", |named| {
        remove_matching(&mut routes, |route| route_key(route) == route_key(named))
    });
    for new in flags.many::<String>("route") {
        routes.retain(|route| route_key(route) != route_key(&new));
        routes.push(new);
    }
    if !routes.is_empty() {
        spec.labels.insert(ROUTE.to_owned(), routes.join(","));
    }
    Ok(())
}

/// Checks the cron flags. Only a job may have a schedule. A schedule is required in `cron-job` mode, and with any of
/// the [`SCHEDULE_FLAGS`].
pub(super) fn check(flags: &Flags, is_job: bool, spec: &ServiceSpec) -> Result<(), CliError> {
    let scheduled = spec.labels.contains_key(CRON_SCHEDULE);
    if flags.text("mode") == "cron-job" && !scheduled {
        return Err(CliError::text("cron-job mode needs a schedule, such as --schedule \"0 3 * * *\""));
    }
    if scheduled && !is_job && flags.given("schedule") {
        return Err(CliError::text("--schedule can only be used with cron-job, replicated-job or global-job mode"));
    }
    match SCHEDULE_FLAGS.iter().find(|flag| flags.given(flag) && !scheduled) {
        Some(flag) => Err(CliError::text(format!("--{flag} can only be used with a schedule"))),
        None => Ok(()),
    }
}
