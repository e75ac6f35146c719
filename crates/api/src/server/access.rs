//! Authorization of requests against the route table.

use crate::access::rights::{Permission, Rights, denied, no_access};
use crate::routes::ApiRoute;
use crate::transport::caller::{AccessLevel, Caller};
use crate::transport::request::Path;
use docker_api::Failure;
use features::access::Denial;
use model::AccessRole;
use std::time::Duration;

/// Fails if the caller's certificate or login has expired.
pub(crate) fn check_expiry(caller: &Caller, now: Duration) -> Result<(), Failure> {
    if caller.expires_at.is_some_and(|until| now > until) {
        return Err(Failure::new(403, "permission denied: the client certificate has expired; connect with a new one"));
    }
    Ok(())
}

/// Checks that a caller with these rights may use the route.
pub(crate) fn authorize(
    caller: &Caller,
    rights: &Rights,
    route: &ApiRoute,
    path: &Path,
    is_dry_run: bool,
) -> Result<(), Failure> {
    let request = || format!("{} {:.256}", route.method, path.rest);
    match rights {
        Rights::Admin => Ok(()),
        Rights::Viewer if route.access <= AccessLevel::Viewer => Ok(()),
        Rights::Viewer => Err(Failure::new(
            403,
            format_args!(
                "permission denied: {} requires administrator access, but the client certificate or login is read-only",
                request()
            ),
        )),
        Rights::Limited(grant) => {
            let act = || format!("send {}", request());
            let checked = match route.permission {
                Some(_) if is_dry_run && route.plannable => Permission::Role(AccessRole::Plan).check(grant, act),
                Some(permission) if route.plannable && grant.role == AccessRole::Plan => {
                    permission.check(grant, act).map_err(|denial| denial.or("make a dry run with --plan"))
                }
                Some(permission) => permission.check(grant, act),
                None => Err(Denial::needs_admin(act())),
            };
            checked.map_err(|denial| denied(caller, &denial))
        }
        Rights::None => Err(no_access(caller)),
    }
}

/// Tells a limited user that an object that was not found may be hidden.
pub(crate) fn with_scope_hint(caller: &Caller, failure: Failure) -> Failure {
    if failure.status != 404 {
        return failure;
    }
    let hint = "run `swarmlite access whoami` to see them, and ask an administrator to run `swarmlite access grant` with \
        --stack, --network, --secret or --config for more";
    Failure::new(404, format_args!("{failure} (user {} sees only the granted objects; {hint})", caller.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes;
    use crate::transport::caller::AccessLevel::Viewer;

    // Promise: api-viewer
    #[test]
    fn viewer_routes_are_read_only() {
        for route in routes::TABLE.iter().filter(|route| route.access == Viewer) {
            assert!(matches!(route.method, "GET" | "HEAD"), "{} {}", route.method, route.path);
            for word in
                ["logs", "archive", "export", "attach", "exec", "top", "configs", "unlockkey", "search", "distribution"]
            {
                assert!(
                    !route.path.contains(word),
                    "{} exposes sensitive data to viewers or makes the engine contact a registry",
                    route.path
                );
            }
        }
        let path = Path::parse("/services/create").expect("a path");
        let route = routes::find(&http::Method::POST, &path).expect("a route");
        assert!(authorize(&Caller::local(), &Rights::Admin, route, &path, false).is_ok());
        let denied = authorize(&Caller::local(), &Rights::Viewer, route, &path, false).expect_err("denied");
        assert_eq!(denied.status, 403);
        assert!(denied.message.contains("POST /services/create requires administrator access"), "{}", denied.message);
    }

    #[test]
    fn expired_certificate_is_rejected_mid_connection() {
        let expiring = Caller { expires_at: Some(Duration::from_secs(100)), ..Caller::local() };
        let at = |s| check_expiry(&expiring, Duration::from_secs(s)).map_err(|f| f.status);
        assert_eq!((at(100), at(101)), (Ok(()), Err(403)));
    }
}
