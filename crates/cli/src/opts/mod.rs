//! Parsers that convert flag values to API types, with Docker's error messages.

mod external_ca;
mod file_reference;
mod mount;
mod network;
mod port;
mod resource;
mod timestamp;

pub(crate) use docker_api::client::filters_query;
pub(crate) use external_ca::{ExternalCaFlag, external_ca, external_cas};
pub(crate) use file_reference::{config, matches_reference, secret};
pub(crate) use mount::{mount, mount_target};
pub(crate) use network::{dns_search, network};
pub(crate) use port::{PortSelector, Ports, host_prefixes, long_form, port, port_selector};
pub(crate) use resource::{credential_spec, device, generic_resource, generic_resources, gpus, swap_bytes};
pub(crate) use timestamp::timestamp;

use docker_api::{GoDuration, InvalidSize, PlacementPreference, SpreadOver, Ulimit, ram_in_bytes};
use routes::NativeRoute;
use std::collections::BTreeMap;

/// Accepts any string.
pub(crate) fn text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

/// Returns a parser that accepts only the given choices.
pub(crate) fn one_of(
    choices: &'static [&'static str],
) -> impl Fn(&str) -> Result<String, String> + Clone + Send + Sync + 'static {
    move |text| {
        if choices.contains(&text) {
            Ok(text.to_owned())
        } else {
            Err(format!("must be one of {}", choices.join(", ")))
        }
    }
}

/// Returns a parser that validates a string with `parse` and keeps it unchanged. It also accepts the empty string.
pub(crate) fn or_empty<T>(
    parse: impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static,
) -> impl Fn(&str) -> Result<String, String> + Clone + Send + Sync + 'static {
    move |text| {
        if !text.is_empty() {
            parse(text)?;
        }
        Ok(text.to_owned())
    }
}

/// Parses and normalizes `HOST[/PATH][=PORT]`. Commas are rejected, because a service's routes are stored as a
/// comma-separated label.
pub(crate) fn route(text: &str) -> Result<String, String> {
    if text.contains(',') {
        return Err(format!(
            "`{text}` contains a comma: use a separate flag for each route, and write %2C for a comma in a path"
        ));
    }
    text.parse::<NativeRoute>().map(|route| route.to_string()).map_err(|error| error.to_string())
}

/// Parses an endpoint mode: `vip` or `dnsrr`.
pub(crate) fn endpoint_mode(text: &str) -> Result<String, String> {
    one_of(&["vip", "dnsrr"])(&text.to_ascii_lowercase())
}

/// Parses a boolean like Go's `strconv.ParseBool`.
pub(crate) fn go_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("strconv.ParseBool: parsing {text:?}: invalid syntax")),
    }
}

/// Parses an unsigned integer like Go's `strconv.ParseUint` with base 0: `0x10` is 16 and `010` is 8.
pub(crate) fn uint(text: &str) -> Result<u64, String> {
    let lower = text.to_ascii_lowercase();
    let prefixed = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)]
        .into_iter()
        .find_map(|(prefix, radix)| lower.strip_prefix(prefix).filter(|d| !d.is_empty()).map(|d| (d, radix)));
    let (digits, radix) = prefixed.unwrap_or((&lower, 10));
    // Check the digits first, because Rust's parser accepts a leading plus sign and Go's `ParseUint` does not.
    let are_digits = !digits.is_empty() && digits.chars().all(|c| c.is_digit(radix));
    let reason = if are_digits { "value out of range" } else { "invalid syntax" };
    let number = if are_digits { u64::from_str_radix(digits, radix).ok() } else { None };
    number.ok_or_else(|| format!("strconv.ParseUint: parsing {text:?}: {reason}"))
}

/// Parses an integer like Go's `strconv.ParseInt`.
pub(crate) fn int(text: &str) -> Result<i64, String> {
    text.parse().map_err(|_| format!("strconv.ParseInt: parsing {text:?}: invalid syntax"))
}

/// Parses a ratio from 0 to 1.
pub(crate) fn ratio(text: &str) -> Result<f32, String> {
    match text.parse::<f32>() {
        Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(ratio),
        Ok(_) => Err("must be between 0 and 1".to_owned()),
        Err(_) => Err(format!("strconv.ParseFloat: parsing {text:?}: invalid syntax")),
    }
}

/// Splits a command into its words.
pub(crate) fn words(command: &str) -> Result<Vec<String>, String> {
    text::flag_words(command).ok_or_else(|| format!("unterminated quote in {command:?}"))
}

/// Parses a Go duration, which must not be negative.
pub(crate) fn duration(text: &str) -> Result<GoDuration, String> {
    match text.parse::<GoDuration>() {
        Ok(duration) if duration.0 >= 0 => Ok(duration),
        Ok(_) => Err("duration must not be negative".to_owned()),
        Err(e) => Err(e.to_string()),
    }
}

/// Like [`duration`], but the text may start with days of 24 hours, as in `30d` or `1d12h`.
pub(crate) fn long_duration(text: &str) -> Result<GoDuration, String> {
    let with_days = || {
        let (days, rest) = text.split_once('d')?;
        duration(&format!("{}h{rest}", days.parse::<f64>().ok()? * 24.0)).ok()
    };
    duration(text).ok().or_else(with_days).ok_or_else(|| "expected a duration such as 90m, 12h or 3d".to_owned())
}

/// Parses a health check duration. Docker requires at least a millisecond, or 0 to inherit the image's setting.
pub(crate) fn health_duration(text: &str) -> Result<GoDuration, String> {
    match duration(text)? {
        GoDuration(1..1_000_000) => Err("duration must be at least 1ms".to_owned()),
        duration => Ok(duration),
    }
}

/// Parses a number of CPUs into nano-CPUs.
pub(crate) fn cpus(text: &str) -> Result<i64, String> {
    if text.parse::<f64>().is_ok_and(|cpus| cpus < 0.0) {
        return Err("the number of CPUs must not be negative".to_owned());
    }
    let rational = || format!("failed to parse {text} as a rational number");
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
    if whole.is_empty() && fraction.is_empty() || !digits(whole) || !digits(fraction) {
        return Err(rational());
    }
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > 9 {
        return Err("value is too precise".to_owned());
    }
    let whole: i64 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| rational())? };
    let fraction: i64 = format!("{fraction:0<9}").parse().map_err(|_| rational())?;
    whole.checked_mul(1_000_000_000).and_then(|nanos| nanos.checked_add(fraction)).ok_or_else(rational)
}

/// Parses a size in bytes.
pub(crate) fn bytes(text: &str) -> Result<i64, String> {
    let bytes = ram_in_bytes(text).map_err(|e| e.to_string())?;
    i64::try_from(bytes).map_err(|_| InvalidSize(text.to_owned()).to_string())
}

/// Parses a label, `key` or `key=value`. The key must not be empty.
pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.trim().is_empty() {
        return Err(format!("invalid label '{text}': empty name"));
    }
    if key.contains(char::is_whitespace) {
        return Err(format!("label '{key}' contains whitespaces"));
    }
    Ok((key.to_owned(), value.to_owned()))
}

/// Splits `key` or `key=value`, without validation.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    Ok((key.to_owned(), value.to_owned()))
}

/// Drops the empty values of a comma-separated flag, as Go does.
pub(crate) fn non_empty(mut values: Vec<String>) -> Vec<String> {
    values.retain(|value| !value.is_empty());
    values
}

/// Returns the key of `KEY=value`.
pub(crate) fn key(text: &str) -> &str {
    text.split('=').next().unwrap_or_default()
}

/// Parses `KEY=value` or `KEY`. A bare `KEY` takes its value from this process's environment. If the environment has no
/// such variable, `KEY` is returned unchanged, which unsets the variable in the container.
pub(crate) fn env(text: &str) -> Result<String, String> {
    let name = text.split('=').next().unwrap_or_default();
    if name.is_empty() {
        return Err(format!("invalid environment variable: {text}"));
    }
    if text.contains('=') {
        return Ok(text.to_owned());
    }
    Ok(std::env::var(name).map(|value| format!("{name}={value}")).unwrap_or_else(|_| name.to_owned()))
}

/// Parses a number of seconds, as Compose's timeouts take it, or a duration with a unit.
pub(crate) fn seconds(text: &str) -> Result<GoDuration, String> {
    let parsed =
        text.parse::<u32>().map_or_else(|_| duration(text), |count| Ok(GoDuration::from_secs(count.into())))?;
    parsed.to_std().map(|_| parsed).ok_or_else(|| "a timeout cannot be negative".to_owned())
}

/// Parses an `--env-file` as Docker does: quotes and trailing spaces are part of the value.
pub(crate) fn env_file(text: &str) -> Result<Vec<String>, String> {
    let lines = text.split('\n').map(|line| line.strip_suffix('\r').unwrap_or(line).trim_start());
    let entries = lines.enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let read = |(n, line): (usize, &str)| {
        let name = line.split('=').next().unwrap_or_default();
        if name.contains([' ', '\t']) {
            return Err(format!("line {}: variable '{name}' contains whitespaces", n + 1));
        }
        env(line).map_err(|e| format!("line {}: {e}", n + 1))
    };
    // Omit a variable that has no value in either the file or the environment.
    entries.map(read).filter(|line| line.as_ref().map_or(true, |l| l.contains('='))).collect()
}

/// Converts `host:ip` to the `/etc/hosts` line that the API expects.
pub(crate) fn host(text: &str) -> Result<String, String> {
    let (name, ip) = text
        .split_once(['=', ':'])
        .filter(|(name, _)| !name.is_empty())
        .ok_or_else(|| format!("bad format for add-host: {text:?}"))?;
    let address = ip.trim_start_matches('[').trim_end_matches(']');
    if address != "host-gateway" && address.parse::<std::net::IpAddr>().is_err() {
        return Err(format!("invalid IP address in add-host: {ip:?}"));
    }
    Ok(format!("{address} {name}"))
}

/// Parses and normalizes an IP address.
pub(crate) fn ip(text: &str) -> Result<String, String> {
    text.trim().parse::<std::net::IpAddr>().map(|ip| ip.to_string()).map_err(|_| format!("{text} is not an ip address"))
}

/// Parses a ulimit: `name=soft[:hard]`.
pub(crate) fn ulimit(text: &str) -> Result<Ulimit, String> {
    const NAMES: [&str; 15] = [
        "core",
        "cpu",
        "data",
        "fsize",
        "locks",
        "memlock",
        "msgqueue",
        "nice",
        "nofile",
        "nproc",
        "rss",
        "rtprio",
        "rttime",
        "sigpending",
        "stack",
    ];
    let bad = || format!("invalid ulimit argument: {text}");
    let (name, limits) = text.split_once('=').filter(|(_, limits)| !limits.is_empty()).ok_or_else(bad)?;
    if !NAMES.contains(&name) {
        return Err(format!("invalid ulimit type: {name}"));
    }
    let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
    let (soft, hard) = (int(soft)?, int(hard)?);
    // -1 means unlimited.
    if hard != -1 && (soft > hard || soft == -1) {
        let limits =
            if soft == -1 { format!("soft: -1 (unlimited), hard: {hard}") } else { format!("{soft} > {hard}") };
        return Err(format!("ulimit soft limit must be less than or equal to hard limit: {limits}"));
    }
    Ok(Ulimit { name: name.to_owned(), soft, hard })
}

/// Normalizes a capability name.
pub(crate) fn capability(text: &str) -> Result<String, String> {
    let name = text.trim().to_ascii_uppercase();
    match name.as_str() {
        "" => Err("a capability cannot be empty".to_owned()),
        "ALL" | "RESET" => Ok(name),
        _ if name.starts_with("CAP_") => Ok(name),
        _ => Ok(format!("CAP_{name}")),
    }
}

/// Parses a placement preference, such as `spread=node.labels.zone`.
pub(crate) fn preference(text: &str) -> Result<PlacementPreference, String> {
    match text.split_once('=') {
        None | Some(("", _)) => Err("placement preference must be of the format \"<strategy>=<arg>\"".to_owned()),
        Some(("spread", descriptor)) => {
            Ok(PlacementPreference { spread: Some(SpreadOver { spread_descriptor: descriptor.to_owned() }) })
        }
        Some((strategy, _)) => Err(format!("unsupported placement preference {strategy} (only spread is supported)")),
    }
}

/// Removes the whitespace around a constraint's parts, for comparison.
pub(crate) fn normalize_constraint(text: &str) -> String {
    let operator = ["==", "!="].iter().filter_map(|operator| text.find(operator)).min();
    operator.map_or_else(
        || text.trim().to_owned(),
        |at| format!("{}{}{}", text[..at].trim(), &text[at..at + 2], text[at + 2..].trim()),
    )
}

/// Parses a node availability: `active`, `pause` or `drain`.
pub(crate) fn availability(text: &str) -> Result<String, String> {
    match text.to_ascii_lowercase().as_str() {
        known @ ("active" | "pause" | "drain") => Ok(known.to_owned()),
        _ => Err(format!("invalid availability {text:?}, only active, pause and drain are supported")),
    }
}

/// Parses a `name=value` filter.
pub(crate) fn filter(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("bad format of filter (expected name=value)")?;
    Ok((name.trim().to_ascii_lowercase(), value.trim().to_owned()))
}

/// Collects pairs into a map. The last value of a key wins.
pub(crate) fn to_map<'a>(pairs: impl IntoIterator<Item = &'a (String, String)>) -> BTreeMap<String, String> {
    pairs.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_parse_like_docker() {
        assert_eq!(cpus("0.5"), Ok(500_000_000));
        assert_eq!(cpus("2"), Ok(2_000_000_000));
        assert_eq!(cpus(".25"), Ok(250_000_000));
        assert_eq!(cpus("x").unwrap_err(), "failed to parse x as a rational number");
        assert_eq!(cpus("0.0000000001").unwrap_err(), "value is too precise");
        for bad in ["", ".", "-1", "99999999999", "1.2.3"] {
            assert!(cpus(bad).is_err(), "{bad}");
        }
        assert_eq!((uint("0"), uint("0x10"), uint("010"), uint("0b11")), (Ok(0), Ok(16), Ok(8), Ok(3)));
        assert_eq!(uint("08").unwrap_err(), "strconv.ParseUint: parsing \"08\": invalid syntax");
        assert_eq!(uint("-1").unwrap_err(), "strconv.ParseUint: parsing \"-1\": invalid syntax");
        assert_eq!(
            uint("99999999999999999999").unwrap_err(),
            "strconv.ParseUint: parsing \"99999999999999999999\": value out of range"
        );
        assert!(health_duration("1us").is_err() && duration("-1s").is_err() && ratio("1.5").is_err());
        assert_eq!(bytes("x").unwrap_err(), "invalid size: 'x'");
    }

    #[test]
    fn labels_hosts_and_ulimits_parse_like_docker() {
        assert_eq!(label("a"), Ok(("a".to_owned(), String::new())));
        assert_eq!(label("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(label("=x").is_err() && label("a b=c").is_err());
        assert_eq!(host("db:10.0.0.1"), Ok("10.0.0.1 db".to_owned()));
        assert_eq!(host("db:fe80::1"), Ok("fe80::1 db".to_owned()));
        assert_eq!(host("foo").unwrap_err(), "bad format for add-host: \"foo\"");
        assert!(host("foo:bar").is_err());
        assert_eq!(ulimit("nofile=10:20"), Ok(Ulimit { name: "nofile".into(), soft: 10, hard: 20 }));
        assert!(ulimit("nofile=20:10").is_err() && ulimit("bogus=1").is_err());
        assert_eq!(ulimit("foo").unwrap_err(), "invalid ulimit argument: foo");
        assert_eq!(capability("net_admin"), Ok("CAP_NET_ADMIN".to_owned()));
        assert_eq!(env("A=1"), Ok("A=1".to_owned()));
        assert_eq!(env("=1").unwrap_err(), "invalid environment variable: =1");
    }

    // Promise: cli-env-file
    #[test]
    fn env_file_parses_like_docker() {
        let text = "FIRST=1\r\nQUOTED=\"a b\"\r\n# no\r\n\r\n  INDENTED='i'\nEMPTY=\r\nTRAIL=t  \r\nUMLäUT=ü\nEQ=a=b\nHASH=v # w\nNOT_SET_ANYWHERE\nLAST=l\r";
        let want = [
            "FIRST=1",
            "QUOTED=\"a b\"",
            "INDENTED='i'",
            "EMPTY=",
            "TRAIL=t  ",
            "UMLäUT=ü",
            "EQ=a=b",
            "HASH=v # w",
            "LAST=l",
        ];
        assert_eq!(env_file(text).unwrap(), want);
        assert_eq!(env_file("A=1\n\nA B=1").unwrap_err(), "line 3: variable 'A B' contains whitespaces");
        assert_eq!(env_file("=1").unwrap_err(), "line 1: invalid environment variable: =1");
    }

    #[test]
    fn filters_are_encoded_like_docker() {
        let filters = [filter("name=web").unwrap(), filter("name=db").unwrap(), filter("Label=a=b").unwrap()];
        assert_eq!(filters_query(&filters)[0].1, r#"{"label":{"a=b":true},"name":{"db":true,"web":true}}"#);
        assert!(filters_query(&[]).is_empty());
        assert!(filter("foo").is_err());
    }
}
