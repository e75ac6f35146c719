//! The registry of fuzz targets. Each [`Target`] feeds inputs to one parser or server and checks the result.

mod acme;
mod compose;
mod csr;
mod dns;
mod docker_state;
mod frames;
mod gossip;
mod grants;
mod grpc;
mod http;
mod json;
mod names;
mod proxy;
mod routes;
mod sealed;
mod store;
mod templates;
mod tokens;
mod tunnel;

/// A parser under test, with its seed data and checks.
#[derive(Clone, Copy)]
pub struct Target {
    /// The name on the command line.
    pub name: &'static str,
    /// A description for `--list`.
    pub about: &'static str,
    /// Returns the valid inputs.
    pub corpus: fn() -> Vec<Vec<u8>>,
    /// Tokens that are significant to the parser.
    pub dictionary: &'static [&'static [u8]],
    /// The maximum input size.
    pub bytes_max: usize,
    /// Creates a runner with fresh state.
    pub start: fn() -> InputRunner,
}

/// Runs one input, and returns an error if a property does not hold.
pub type InputRunner = Box<dyn FnMut(&[u8]) -> Result<(), String>>;

/// Returns all targets.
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
        proxy::TARGET,
        routes::RULES,
        routes::LABELS,
        routes::DYNAMIC_CONFIG,
        dns::TARGET,
        acme::TARGET,
        tunnel::TARGET,
        docker_state::TARGET,
    ]
}

/// Returns the target with this name.
pub fn find(name: &str) -> Option<&'static Target> {
    all().iter().find(|target| target.name == name)
}

/// Builds a corpus from strings.
fn texts(entries: &[&str]) -> Vec<Vec<u8>> {
    entries.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// Returns an error with `message` if `condition` is false.
fn ensure(condition: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(message()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the corpus and 300 mutated inputs of each target as part of the unit tests.
    // Promise: noise-fuzz
    #[test]
    fn corpus_and_mutated_inputs_pass() {
        for target in all() {
            let corpus = (target.corpus)();
            assert!(!corpus.is_empty(), "{} has no corpus", target.name);
            let mut run_input = (target.start)();
            for (n, input) in corpus.iter().enumerate() {
                run_input(input).unwrap_or_else(|reason| panic!("{}, corpus entry {n}: {reason}", target.name));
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
