//! Tests with the real Docker Compose. Their projects and shell steps are in `tests/compose`.

mod differences;
mod durability;
mod keys;
mod oracle;
mod script;
mod steps;
mod takeover;
mod wordpress;
