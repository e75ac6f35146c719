//! The targets.

mod compose;
mod csr;
mod frames;
mod gossip;
mod grants;
mod grpc;
mod http;
mod json;
mod names;
mod sealed;
mod store;
mod templates;
mod tokens;

/// One door and what must hold there.
#[derive(Clone, Copy)]
pub struct Target {
    /// For the command line.
    pub name: &'static str,
    /// Which parser it is, for people.
    pub about: &'static str,
    /// Honest inputs.
    pub corpus: fn() -> Vec<Vec<u8>>,
    /// Words that matter there.
    pub dictionary: &'static [&'static [u8]],
    /// Longer inputs are not tried.
    pub bytes_max: usize,
    /// Begins anew: what takes one input after another, and says what is wrong with what became of it.
    pub start: fn() -> InputRunner,
}

/// Takes inputs.
pub type InputRunner = Box<dyn FnMut(&[u8]) -> Result<(), String>>;

/// All targets.
pub fn all() -> &'static [Target] {
    &[
        tokens::TARGET,
        compose::TARGET,
        csr::TARGET,
        gossip::TARGET,
        grants::TARGET,
        grpc::TARGET,
        http::TARGET,
        json::TARGET,
        names::TARGET,
        sealed::TARGET,
        store::TARGET,
        templates::TARGET,
        frames::TARGET,
    ]
}

/// The target of a name.
pub fn find(name: &str) -> Option<&'static Target> {
    all().iter().find(|target| target.name == name)
}

/// The texts of a corpus.
fn texts(entries: &[&str]) -> Vec<Vec<u8>> {
    entries.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// An error when a condition does not hold.
fn ensure(condition: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(message()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whatever is honest must pass, and a few hundred bent inputs of each target as well, in every test run.
    // Promise: noise-fuzz
    #[test]
    fn corpus_and_mutated_inputs_pass() {
        for target in all() {
            let corpus = (target.corpus)();
            assert!(!corpus.is_empty(), "{} has no corpus", target.name);
            let mut run_input = (target.start)();
            for (n, input) in corpus.iter().enumerate() {
                run_input(input).unwrap_or_else(|reason| panic!("{}, honest input {n}: {reason}", target.name));
            }
            for iteration in 0..300 {
                let input = crate::run::input(target, &corpus, 1, iteration);
                run_input(&input)
                    .unwrap_or_else(|reason| panic!("{}, iteration {iteration} of seed 1: {reason}", target.name));
            }
        }
    }

    #[test]
    fn target_names_are_unique() {
        for target in all() {
            assert_eq!(all().iter().filter(|t| t.name == target.name).count(), 1);
            assert!(find(target.name).is_some_and(|t| t.about == target.about));
        }
        assert!(find("no such target").is_none());
    }
}
