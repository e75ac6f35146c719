//! Fuzzes the parsers of names, IDs, durations, times and filters.

use super::{InputRunner, Target, ensure, texts};
use docker_api::{Filters, GoDuration, GoTime};
use model::{NodeId, ServiceName};

pub(super) const TARGET: Target = Target {
    name: "names",
    about: "names, ids, durations, times, filters: model and docker_api",
    corpus: || {
        texts(&[
            "web-1",
            "1awxwuwd3z9j1z3puu7rcgdbx",
            "1h30m0.5s",
            "2026-01-02T03:04:05.123456789Z",
            "1767225600.000000001",
            r#"{"name":{"web":true},"label":["a=b"],"desired-state":{"running":true}}"#,
            "/run/secrets/site.key",
        ])
    },
    dictionary: &[
        b"..",
        b"/",
        b"\0",
        b"%00",
        b"-",
        b"_",
        b".",
        b"ns",
        b"\xc2\xb5s",
        b"h",
        b"Z",
        b"+23:59",
        b"e",
        b"{",
        b"}",
        b"[",
        b"]",
        b"\":",
        b"null",
        b"true",
        "\u{202e}".as_bytes(),
        "ü".as_bytes(),
        "\u{1f980}".as_bytes(),
        b"\n",
        b"T",
    ],
    bytes_max: 32 * 1024,
    start,
};

fn start() -> InputRunner {
    Box::new(|input| {
        let text = String::from_utf8_lossy(input);
        if let Ok(name) = text.parse::<ServiceName>() {
            ensure(name.as_str() == text && text.len() <= 63, || format!("`{text}` was accepted as a name"))?;
            ensure(!text.contains(['/', '\0', ' ', '\n']), || format!("`{text}` was accepted as a name"))?;
        }
        if let Ok(id) = text.parse::<NodeId>() {
            ensure(id.as_str() == text, || format!("`{text}` was parsed as {id}"))?;
        }
        if let Ok(duration) = text.parse::<GoDuration>() {
            let reparsed = duration.to_string().parse();
            ensure(reparsed == Ok(duration), || format!("{duration} was parsed as {reparsed:?}"))?;
        }
        if let Ok(time) = text.parse::<GoTime>() {
            let reparsed = time.to_string().parse::<GoTime>();
            ensure(reparsed.as_ref().is_ok_and(|a| *a == time), || format!("{time} changed in a round trip"))?;
        }
        if let Ok(filters) = Filters::parse(&text) {
            let reparsed = Filters::parse(&filters.to_json());
            ensure(reparsed.as_ref().is_ok_and(|a| *a == filters), || {
                format!("{} changed in a round trip", filters.to_json())
            })?;
        }
        Ok(())
    })
}
