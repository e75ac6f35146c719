//! All integration tests of this crate, in one program: one for each file takes minutes to link.

mod autopilot;
mod common;
mod cron;
mod driver;
mod enforce;
mod filters;
mod forecast;
mod grants;
mod modes;
mod networks;
mod nodes;
mod placement;
mod places;
mod plugins;
mod preferences;
mod promises;
mod rebalance;
mod replicated;
mod room;
mod scenarios;
mod script;
mod update;
mod volumes;
mod way;
mod why;
mod world;
