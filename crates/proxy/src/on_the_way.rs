//! What a route does to requests and answers on the way.

use crate::question::Question;
use http::header::{ORIGIN, VARY};
use http::{HeaderMap, HeaderName, HeaderValue};
use routes::{Cors, Step};
use std::collections::BTreeMap;

/// Gives headers these values; an empty one takes a header away.
pub(crate) fn change_headers(headers: &mut HeaderMap, wanted: &BTreeMap<String, String>) {
    for (name, value) in wanted {
        // What is none has closed the route already.
        let (Ok(name), Ok(header)) = (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes())) else {
            continue;
        };
        if value.is_empty() { drop(headers.remove(name)) } else { drop(headers.insert(name, header)) }
    }
}

/// Applies the response headers of the steps that a request has passed. The response passes them in reverse order.
pub(crate) fn change_response(headers: &mut HeaderMap, passed: &[Step]) {
    for step in passed.iter().rev() {
        if let Step::ResponseHeaders(wanted) = step {
            change_headers(headers, wanted);
        }
    }
}

/// Returns the current path in normal form, with the query. Traefik's middlewares see this form, so that `//admin` and `/%61dmin`
/// cannot evade a rule for `/admin`.
pub(crate) fn normal_target(question: &Question) -> Option<String> {
    let target = question.target()?;
    let path = routes::normal_path(target.path())?;
    Some(target.query().map_or_else(|| path.clone(), |query| format!("{path}?{query}")))
}

/// Says what a page of this site may do, in the words of [`Cors::before`] or [`Cors::after`].
pub(crate) fn allow(
    headers: &mut HeaderMap,
    cors: &Cors,
    origin: Option<&HeaderValue>,
    say: fn(&Cors, &str) -> Vec<(&'static str, String)>,
) {
    if cors.differs() && !headers.get_all(VARY).iter().any(|known| known == ORIGIN.as_str()) {
        headers.append(VARY, HeaderValue::from_name(ORIGIN));
    }
    let Some(origin) = origin.and_then(|origin| origin.to_str().ok()) else { return };
    for (name, value) in say(cors, origin) {
        // What is none has been written in a label.
        if let Ok(value) = HeaderValue::from_str(&value) {
            headers.insert(HeaderName::from_static(name), value);
        }
    }
}
