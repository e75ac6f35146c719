//! Traefik's `errors` middleware: another service provides the body of error responses.

use crate::Protocol;
use crate::problem::Problem;
use crate::values::split_list;
use std::ops::RangeInclusive;

/// The settings of an `errors` middleware.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ErrorPages {
    /// The service that provides the pages.
    pub backend: ErrorBackend,
    /// The name of the Traefik service, as the label gives it.
    pub(crate) service: String,
    statuses: Vec<RangeInclusive<u16>>,
    rewrites: Vec<(RangeInclusive<u16>, u16)>,
    query: String,
}

/// The destination of requests for error pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ErrorBackend {
    /// The index of the swarm service in the list that was given to [`read`](crate::read).
    pub service: usize,
    /// The container port. `None` selects the service's default port.
    pub port: Option<u16>,
    /// The protocol that the tasks serve on that port.
    pub protocol: Protocol,
}

impl ErrorPages {
    /// Returns true if an error page replaces responses with this status.
    pub fn handles(&self, status: u16) -> bool {
        self.statuses.iter().any(|range| range.contains(&status))
    }

    /// Returns the status that the client receives instead of `original`.
    pub fn status(&self, original: u16) -> u16 {
        self.rewrites.iter().find(|(range, _)| range.contains(&original)).map_or(original, |(_, status)| *status)
    }

    /// Returns the path and query of the error page. `original` is the status of the response that the page replaces,
    /// and `request_url` is the URL that the client requested.
    pub fn path_and_query(&self, original: u16, request_url: &str) -> String {
        format!("/{}", self.query.strip_prefix('/').unwrap_or(&self.query))
            .replace("{status}", &self.status(original).to_string())
            .replace("{originalStatus}", &original.to_string())
            .replace("{url}", &text::percent_encode(request_url))
    }

    pub(crate) fn set(&mut self, option: &str, value: &str) -> Result<(), Problem> {
        match option.split_once('.').unwrap_or((option, "")) {
            ("status", "") => self.statuses = split_list(value).map(parse_range).collect::<Result<_, _>>()?,
            ("service", "") => self.service = value.to_owned(),
            ("query", "") if value.bytes().all(|byte| byte.is_ascii_graphic()) => self.query = value.to_owned(),
            ("query", "") => {
                return Err(Problem::about(value, "`{}` is not a valid path: use one such as /{status}.html"));
            }
            ("statusrewrites", range) => self.rewrites.push((parse_range(range)?, parse_status(value)?)),
            _ => return Err("this option is not supported: use status, service, query or statusrewrites".into()),
        }
        Ok(())
    }
}

fn parse_range(text: &str) -> Result<RangeInclusive<u16>, Problem> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let bound = |text: &str| parse_status(text).map_err(|error| error.append(", or a range such as 500-599"));
    Ok(bound(first)?..=bound(last)?)
}

fn parse_status(text: &str) -> Result<u16, Problem> {
    let status = text.trim().parse().ok().filter(|status| (200..=999).contains(status));
    status.ok_or_else(|| Problem::about(text, "`{}` is not a valid status: use a number from 200 to 999"))
}
