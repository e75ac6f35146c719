//! Parses generic resources, swap, devices, GPUs and credential specs.

use super::{bytes, int, uint};
use docker_api::{CredentialSpec, DiscreteGenericResource, GenericResource};

/// The limit on a service's GPU count. No real host has this many GPUs.
const MAX_GPUS: u64 = 1024;

/// Checks the syntax of a single `KIND=N`. [`generic_resources`] validates all values together, as Docker does.
pub(crate) fn generic_resource(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some(_) => Ok(text.to_owned()),
        None => Err(format!("invalid generic-resource format `{text}` expected `name=value`")),
    }
}

/// Parses all `--generic-resource` values. Only discrete resources are allowed, and each kind only once.
pub(crate) fn generic_resources(texts: &[String]) -> Result<Vec<GenericResource>, String> {
    let parse_error =
        |why: String| format!("invalid generic resource specification: could not parse GenericResource: {why}");
    let mut seen: Vec<(&str, Vec<&str>)> = Vec::new();
    for text in texts {
        let parts = text.split_once('=').filter(|(_, value)| !value.contains(['=', ',']));
        let (kind, value) =
            parts.ok_or_else(|| parse_error(format!("incorrect term {text}, missing '=' or malformed expression")))?;
        match seen.iter_mut().find(|(k, _)| *k == kind) {
            Some((_, values)) => values.push(value),
            None => seen.push((kind, vec![value])),
        }
    }
    seen.iter().map(|(kind, values)| discrete_resource(kind, values).map_err(|e| e.into_message(parse_error))).collect()
}

/// Parses the values of one kind as a discrete resource.
fn discrete_resource(kind: &str, values: &[&str]) -> Result<GenericResource, ResourceError> {
    let counts = || values.iter().filter_map(|v| int(v).ok());
    match (values, counts().next()) {
        ([_], Some(value)) if value < 0 => {
            Err(ResourceError::Reason(format!("cannot ask for negative resource {kind}")))
        }
        ([_], Some(value)) => {
            let discrete = DiscreteGenericResource { kind: kind.to_owned(), value };
            Ok(GenericResource { discrete: Some(discrete), ..GenericResource::default() })
        }
        (_, Some(_)) => {
            let all = values.join(" ");
            Err(ResourceError::Reason(format!("mixed discrete and named resources in expression '{kind}=[{all}]'")))
        }
        (values, None) => {
            let first = values.first().copied().unwrap_or_default();
            Err(ResourceError::Message(format!(
                "invalid generic-resource request `{kind}={first}`, Named Generic Resources is not supported for service \
                 create or update"
            )))
        }
    }
}

/// An error that is either a complete message or a reason that still needs a prefix.
enum ResourceError {
    Message(String),
    Reason(String),
}

// === impl ResourceError ===

impl ResourceError {
    fn into_message(self, add_prefix: impl FnOnce(String) -> String) -> String {
        match self {
            ResourceError::Message(text) => text,
            ResourceError::Reason(why) => add_prefix(why),
        }
    }
}

/// Parses a swap size in bytes. -1 means unlimited.
pub(crate) fn swap_bytes(text: &str) -> Result<i64, String> {
    if text == "-1" { Ok(-1) } else { bytes(text) }
}

/// Parses `config://NAME`, `file://PATH` or `registry://VALUE`, or an empty string for none. For `config://`, the
/// result holds the config's name, which must later be resolved to an ID.
pub(crate) fn credential_spec(text: &str) -> Result<CredentialSpec, String> {
    let mut spec = CredentialSpec::default();
    match text.split_once("://") {
        Some(("config", name)) => spec.config = name.to_owned(),
        Some(("file", path)) => spec.file = path.to_owned(),
        Some(("registry", value)) => spec.registry = value.to_owned(),
        _ if text.is_empty() => {}
        _ => {
            return Err(
                "invalid credential spec: value must be prefixed with \"config://\", \"file://\", or \"registry://\""
                    .to_owned(),
            );
        }
    }
    Ok(spec)
}

/// Validates `/dev/x[:/dev/y[:rwm]]` and returns it unchanged. Commas are rejected, because a service's devices are
/// stored as a comma-separated label.
pub(crate) fn device(text: &str) -> Result<String, String> {
    let bad = || format!("bad format for path: {text}: expected /dev/x, /dev/x:/dev/y or /dev/x:/dev/y:rwm");
    let parts: Vec<&str> = text.split(':').collect();
    let modes = |m: &str| !m.is_empty() && m.chars().all(|c| "rwm".contains(c));
    let good = match parts.as_slice() {
        [host] => host.starts_with('/'),
        [host, inside] => host.starts_with('/') && (inside.starts_with('/') || modes(inside)),
        [host, inside, mode] => host.starts_with('/') && inside.starts_with('/') && modes(mode),
        _ => false,
    };
    if good && !text.contains(',') { Ok(text.to_owned()) } else { Err(bad()) }
}

/// Validates a GPU request: `all`, a number, or `device=ID,ID`.
pub(crate) fn gpus(text: &str) -> Result<(), String> {
    let ids = |ids: &str| ids.split(',').all(|id| !id.trim().is_empty());
    let good = text == "all"
        || text.strip_prefix("device=").is_some_and(ids)
        || uint(text).is_ok_and(|n| (1..=MAX_GPUS).contains(&n));
    if good {
        Ok(())
    } else {
        Err(format!("invalid GPU request {text:?}: expected all, a number from 1 to {MAX_GPUS}, or device=ID,ID"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn resources(texts: &[&str]) -> Result<serde_json::Value, String> {
        let texts = texts.iter().map(|t| generic_resource(t)).collect::<Result<Vec<_>, _>>()?;
        generic_resources(&texts).map(|r| serde_json::to_value(r).unwrap())
    }

    #[test]
    fn generic_resources_match_docker_json() {
        assert_eq!(
            resources(&["gpu=2", "ssd=1"]),
            Ok(
                json!([{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}, {"DiscreteResourceSpec": {"Kind": "ssd", "Value": 1}}])
            )
        );
        let invalid = "invalid generic resource specification: could not parse GenericResource: ";
        let named = "Named Generic Resources is not supported for service create or update";
        for (texts, want) in [
            (&["x"] as &[&str], "invalid generic-resource format `x` expected `name=value`".to_owned()),
            (&["gpu=UUID1"], format!("invalid generic-resource request `gpu=UUID1`, {named}")),
            (&["gpu="], format!("invalid generic-resource request `gpu=`, {named}")),
            (&["gpu=a", "gpu=b"], format!("invalid generic-resource request `gpu=a`, {named}")),
            (&["gpu=1", "gpu=2"], format!("{invalid}mixed discrete and named resources in expression 'gpu=[1 2]'")),
            (&["gpu=-1"], format!("{invalid}cannot ask for negative resource gpu")),
            (&["gpu=a=b"], format!("{invalid}incorrect term gpu=a=b, missing '=' or malformed expression")),
        ] {
            assert_eq!(resources(texts), Err(want), "{texts:?}");
        }
    }

    #[test]
    fn swap_credentials_devices_and_gpus_parse() {
        assert_eq!((swap_bytes("-1"), swap_bytes("1g")), (Ok(-1), Ok(1 << 30)));
        assert!(swap_bytes("-2").is_err());
        assert_eq!(credential_spec("config://c").unwrap().config, "c");
        assert_eq!(credential_spec("file://f").unwrap().file, "f");
        assert_eq!(credential_spec("registry://r").unwrap().registry, "r");
        assert_eq!(credential_spec(""), Ok(CredentialSpec::default()));
        assert!(credential_spec("x").unwrap_err().starts_with("invalid credential spec: "));
        for good in ["/dev/x", "/dev/x:/dev/y", "/dev/x:/dev/y:r", "/dev/x:rwm"] {
            assert_eq!(device(good).as_deref(), Ok(good));
        }
        for bad in ["", "dev/x", "/dev/x:y", "/dev/x:/y:z", "/dev/x:/y:r:w", "/dev/x,/dev/y"] {
            assert!(device(bad).is_err(), "{bad}");
        }
        for (text, good) in
            [("all", true), ("2", true), ("device=0,1", true), ("0", false), ("device=", false), ("x", false)]
        {
            assert_eq!(gpus(text).is_ok(), good, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn random_input_never_panics(text in "\\PC{0,30}", near in "(/dev/|gpu=|device=|config://|-)?[a-z0-9=,:/é-]{0,20}") {
            for text in [&text, &near] {
                let _ = (generic_resources(&[text.clone(), near.clone()]), device(text), gpus(text), swap_bytes(text), credential_spec(text));
            }
        }
    }
}
