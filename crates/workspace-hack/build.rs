//! This script builds nothing. It exists because Cargo ignores `[build-dependencies]` in a package that has no build
//! script.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
}
