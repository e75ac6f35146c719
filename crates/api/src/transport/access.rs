//! Authorization of requests against the route table.

use crate::routes::{self, ApiRoute};
use crate::transport::caller::Caller;
use crate::transport::request::Path;
use docker_api::Failure;
use http::Method;
use std::time::Duration;

/// Returns the route of a request if the caller is authorized to use it.
///
/// # Errors
/// 404 if no route matches; 403 if the caller's access level is too low or its certificate has expired.
pub(crate) fn authorize(
    caller: &Caller,
    method: &Method,
    path: &Path,
    now: Duration,
) -> Result<&'static ApiRoute, Failure> {
    if caller.expires_at.is_some_and(|until| now > until) {
        return Err(Failure::new(403, "permission denied: the client certificate has expired; connect with a new one"));
    }
    let route = routes::find(method, path).ok_or_else(Failure::page_not_found)?;
    if caller.access < route.access {
        return Err(Failure::new(
            403,
            format_args!(
                "permission denied: {method} {:.256} requires administrator access, but the client certificate or \
                 login is read-only",
                path.rest
            ),
        ));
    }
    Ok(route)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::caller::AccessLevel::{self, Admin, Viewer};

    fn caller(level: AccessLevel) -> Caller {
        Caller { access: level, ..Caller::local() }
    }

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
        let (now, post) = (Duration::from_secs(100), Method::POST);
        let path = Path::parse("/services/create").expect("a path");
        assert!(authorize(&caller(Admin), &post, &path, now).is_ok());
        let denied = authorize(&caller(Viewer), &post, &path, now).expect_err("denied");
        assert_eq!(denied.status, 403);
        assert!(denied.message.contains("POST /services/create requires administrator access"), "{}", denied.message);
    }

    #[test]
    fn expired_certificate_is_rejected_mid_connection() {
        let path = Path::parse("/_ping").expect("a path");
        let expiring = Caller { expires_at: Some(Duration::from_secs(100)), ..caller(Admin) };
        let at =
            |s| authorize(&expiring, &Method::GET, &path, Duration::from_secs(s)).map(|r| r.path).map_err(|f| f.status);
        assert_eq!((at(100), at(101)), (Ok("/_ping"), Err(403)));
    }
}
