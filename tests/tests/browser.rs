//! Tests of the dashboard in a real browser.

#![allow(clippy::disallowed_methods)] // uses real processes and time

#[path = "browser/access.rs"]
mod access;
#[path = "browser/browser.rs"]
mod browser;
#[path = "browser/changes.rs"]
mod changes;
#[path = "browser/chromium.rs"]
mod chromium;
#[path = "browser/data.rs"]
mod data;
#[path = "browser/editing.rs"]
mod editing;
#[path = "browser/fleet.rs"]
mod fleet;
#[path = "browser/manager.rs"]
mod manager;
#[path = "browser/operations.rs"]
mod operations;
#[path = "browser/parity.rs"]
mod parity;
#[path = "browser/reading.rs"]
mod reading;
#[path = "browser/release.rs"]
mod release;
#[path = "browser/stacks.rs"]
mod stacks;
#[path = "browser/story.rs"]
mod story;
#[path = "browser/volumes.rs"]
mod volumes;
