//! Sets `cfg(daemon)` if the feature `daemon` is on and the target is Linux. Cargo has no default features for each
//! target, so this is how other systems get the client without a flag.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(daemon)");
    if env::var_os("CARGO_FEATURE_DAEMON").is_some() && env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux") {
        println!("cargo::rustc-cfg=daemon");
    }
}
