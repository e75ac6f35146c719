//! Tests published ports and routes with real connections, which reveals a break whatever its cause.
//!
//! No connection carries a request, so none depends on an application's response or wakes a service. A route is
//! therefore tested in two legs: to the proxy, and from the proxy's host to the tasks.

mod plan;
#[cfg(test)]
mod tests;
mod verdict;

pub use plan::TrafficRound;
pub(super) use verdict::findings;
