//! Fuzzes the parsing and verification of join tokens.

use super::{InputRunner, Target, ensure, texts};
use model::JoinTokens;

const ROOT: &str = "a root certificate";
const WORKER: &str = "SWMTKN-1-3pu6hszjas19xyp7ghgosyx9k8atbfcr8p2is99znpy26u2lkl-1awxwuwd3z9j1z3puu7rcgdbx";
const MANAGER: &str = "SWMTKN-1-3pu6hszjas19xyp7ghgosyx9k8atbfcr8p2is99znpy26u2lkl-7p73s1dx5in4tatdymyhg9hu2";

pub(super) const TARGET: Target = Target {
    name: "tokens",
    about: "join tokens: ca::JoinToken, ca::admitted_role",
    corpus: || texts(&[WORKER, MANAGER, "SWMTKN-2-x-y", "SWMKEY-1-7c37Cc8654o6p38HnroywCi19pllOnGtbdZEgtKxZu8"]),
    dictionary: &[b"SWMTKN", b"-1-", b"-", b"SWMTKN-1-", b"SWMKEY-1-", b"\0", b"\n", "é".as_bytes(), b"0", b"z", b"A"],
    bytes_max: 4096,
    start,
};

fn start() -> InputRunner {
    let tokens = JoinTokens { worker: WORKER.into(), manager: MANAGER.into() };
    Box::new(move |input| {
        let text = String::from_utf8_lossy(input);
        let admits = ca::admitted_role(&text, &tokens).is_some();
        ensure(admits == (text == WORKER || text == MANAGER), || format!("`{text}`: wrong result {admits}"))?;
        if let Ok(token) = text.parse::<ca::JoinToken>() {
            ensure(token.to_string() == text, || format!("`{text}` was parsed as `{token}`"))?;
            ensure(token.check_root(ROOT).is_err(), || "a generated token matches an unrelated root CA".into())?;
            let shown = format!("{token:?}");
            let secret = text.rsplit('-').next().unwrap_or_default();
            ensure(!shown.contains(secret), || format!("`{shown}` reveals the secret"))?;
        }
        Ok(())
    })
}
