//! Handlers of the `/swarmlite/` endpoints, and dry runs.

pub(crate) mod access;
pub(crate) mod access_log;
pub(crate) mod alerts;
pub(crate) mod backup;
pub(crate) mod bulk;
pub(crate) mod canary;
pub(crate) mod diagnosis;
pub(crate) mod doctor;
pub(crate) mod drills;
pub(crate) mod dry_run;
pub(crate) mod joint_plan;
pub(crate) mod logins;
pub(crate) mod network_check;
pub(crate) mod pushed_images;
pub(crate) mod rebalance;
pub(crate) mod route_dns;
pub(crate) mod route_list;
pub(crate) mod simulate;
pub(crate) mod stack_copies;
pub(crate) mod stack_deploy;
pub(crate) mod stack_history;
pub(crate) mod stats;
pub(crate) mod stop;
pub(crate) mod tokens;
pub(crate) mod volumes;
pub(crate) mod watch;
