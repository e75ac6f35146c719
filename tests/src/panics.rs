//! Fails a test if a daemon has panicked. Daemons recover from most panics, so nothing else would show one.

use crate::Outcome;
use std::path::Path;

/// Fails if the log contains a panic.
pub fn check(name: &str, log: &str) -> Outcome<()> {
    let found: Vec<&str> = log.lines().skip_while(|line| !line.contains("panicked at ")).take(5).collect();
    if found.is_empty() { Ok(()) } else { Err(format!("the log of {name} contains a panic:\n{}", found.join("\n"))) }
}

/// Checks a log file, which may be missing.
pub fn check_file(path: &Path) -> Outcome<()> {
    check(&path.display().to_string(), &String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()))
}

/// Checks the logs of a `swarmlite dev` cluster. `dev down` removes them.
pub fn check_dev_cluster(dir: &Path) -> Outcome<()> {
    std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .try_for_each(|node| check_file(&node.path().join("daemon.log")))
}

/// Fails the test from a destructor. If the test is already failing, only prints the error.
pub fn fail_on_drop(checked: Outcome<()>) {
    match checked {
        Ok(()) => {}
        Err(error) if std::thread::panicking() => eprintln!("{error}"),
        Err(error) => panic!("{error}"),
    }
}

#[cfg(test)]
mod tests {
    use crate::Node;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    #[test]
    fn node_whose_log_has_a_panic_fails_its_test() {
        for (log, fails) in [("INFO ready\n", false), ("INFO ready\n\nthread 'main' (7) panicked at a.rs:1:2:\n", true)]
        {
            let dir = tempfile::tempdir().unwrap();
            let node = Node::new(0, true, String::new(), dir.path().to_owned()).unwrap();
            std::fs::write(dir.path().join("daemon.log"), log).unwrap();
            assert_eq!(catch_unwind(AssertUnwindSafe(|| drop(node))).is_err(), fails);
        }
    }
}
