//! Conversion of secrets, configs and the references to them between Docker's JSON and the model.

use super::labels::list;
use super::{time, version};
use docker_api::{Driver, Failure, SecretOrConfig, SecretOrConfigSpec};
use model::{
    ConfigReference, ConfigTarget, ContainerSpec, Data, DataSelection, Dependency, FileMode, FileTarget,
    SecretReference, TaskSpec, Templating, secret_env,
};
use std::collections::{BTreeMap, BTreeSet};

/// Docker's name for the templating driver based on Go's text/template.
const GOLANG: &str = "golang";

/// Converts a secret or config. `data` is included in the result, so pass only data that the client may see.
pub fn dependency(object: &Dependency, data: Option<&Data>) -> SecretOrConfig {
    let driver = |t| match t {
        Templating::Golang => Driver { name: GOLANG.into(), ..Driver::default() },
    };
    let spec = SecretOrConfigSpec {
        name: object.spec.name.to_string(),
        labels: object.spec.labels.clone(),
        templating: object.spec.templating.map(driver),
        data: docker_api::Data(data.map(|d| d.expose().to_vec()).unwrap_or_default()),
        ..SecretOrConfigSpec::default()
    };
    SecretOrConfig {
        id: object.id.as_str().to_owned(),
        version: version(object.meta.version),
        created_at: time(object.meta.created_at),
        updated_at: time(object.meta.updated_at),
        spec,
        certificate_for: Vec::new(),
        swarm_setting: String::new(),
        data_version: 0,
    }
}

/// Parses the templating driver. Only `golang` is supported.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn templating(sent: Option<&Driver>) -> Result<Option<Templating>, Failure> {
    match sent {
        None => Ok(None),
        Some(d) if !d.options.is_empty() => Err(Failure::bad_request(
            "Templating.Options is not supported by this release of Swarmlite: the golang driver has no options; remove the field",
        )),
        Some(d) => match d.name.as_str() {
            "" => Ok(None),
            GOLANG => Ok(Some(Templating::Golang)),
            other => {
                let shown: String = other.chars().take(64).collect();
                Err(Failure::invalid(format_args!("unrecognized template driver {shown:?}: use {GOLANG}")))
            }
        },
    }
}

/// Adds a container's secret and config references to its spec. Does not check that the objects exist.
pub(super) fn references_in(
    secrets: Vec<docker_api::SecretReference>,
    configs: Vec<docker_api::ConfigReference>,
    to: &mut ContainerSpec,
) -> Result<(), Failure> {
    to.secrets = secrets.into_iter().map(secret_reference).collect::<Result<_, _>>()?;
    to.configs = configs.into_iter().map(config_reference).collect::<Result<_, _>>()?;
    to.check_targets().map_err(Failure::invalid)
}

fn secret_reference(r: docker_api::SecretReference) -> Result<SecretReference, Failure> {
    if r.secret_id.is_empty() || r.secret_name.is_empty() {
        return Err(Failure::invalid("malformed secret reference"));
    }
    let Some(file) = r.file else {
        return Err(Failure::invalid("malformed secret reference, no target provided"));
    };
    let target = file_target("secret", &r.secret_name, file)?;
    let (secret_id, secret_name) = parse_reference("secret", &r.secret_id, &r.secret_name)?;
    Ok(SecretReference { secret_id, secret_name, target, given: DataSelection::default(), variables: BTreeSet::new() })
}

/// Records each variable of the label `swarmlite.secret-env` in the reference to its secret.
pub(super) fn apply_variable_label(labels: &BTreeMap<String, String>, task: &mut TaskSpec) -> Result<(), Failure> {
    let label = secret_env::SERVICE_LABEL;
    let Some(text) = labels.get(label) else { return Ok(()) };
    let Some(container) = task.container_mut() else {
        return Err(Failure::invalid(format_args!(
            "a plugin cannot receive secrets: remove the service label {label}"
        )));
    };
    let plain: BTreeSet<&str> = container.env.iter().filter_map(|line| line.split('=').next()).collect();
    let mut seen = BTreeSet::new();
    for entry in list(text) {
        let invalid = |reason: &str| {
            let entry: String = entry.chars().take(128).collect();
            Failure::invalid(format_args!("invalid entry {entry:?} in the service label {label}: {reason}"))
        };
        let Some((variable, secret)) = secret_env::parse_entry(entry) else {
            return Err(invalid("use VARIABLE=SECRET with the name of a secret, such as DB_PASSWORD=db-password"));
        };
        if !seen.insert(variable) {
            return Err(invalid("the variable is listed twice; remove one entry"));
        }
        if seen.len() > secret_env::VARIABLES_MAX {
            return Err(invalid(&format!("a service can have at most {} secret variables", secret_env::VARIABLES_MAX)));
        }
        if plain.contains(variable) {
            return Err(invalid("the service also has a plain variable of this name; remove one of them"));
        }
        // Choose among several references by target, so that reordering them replaces no task.
        let references = container.secrets.iter_mut().filter(|reference| reference.secret_name == secret);
        let Some(reference) = references.min_by_key(|reference| reference.target.path.clone()) else {
            return Err(invalid(
                "the secret is not among the service's secrets; add it, or remove the variable with --secret-env-rm",
            ));
        };
        reference.variables.insert(variable.to_owned());
    }
    Ok(())
}

fn config_reference(r: docker_api::ConfigReference) -> Result<ConfigReference, Failure> {
    if r.config_id.is_empty() || r.config_name.is_empty() {
        return Err(Failure::invalid("malformed config reference"));
    }
    let target = match (r.file, r.runtime) {
        (None, None) => return Err(Failure::bad_request("invalid Config: either File or Runtime should be set")),
        (Some(_), Some(_)) => return Err(Failure::bad_request("invalid Config: cannot specify both File and Runtime")),
        (None, Some(_)) => ConfigTarget::Runtime,
        (Some(file), None) => ConfigTarget::File(file_target("config", &r.config_name, file)?),
    };
    let (config_id, config_name) = parse_reference("config", &r.config_id, &r.config_name)?;
    Ok(ConfigReference { config_id, config_name, target, given: DataSelection::default() })
}

/// Parses the ID and name of a reference. If either is malformed, the object cannot exist and is reported as not found.
fn parse_reference<I: std::str::FromStr, N: std::str::FromStr>(
    kind: &str,
    id: &str,
    name: &str,
) -> Result<(I, N), Failure> {
    let both = id.parse().ok().zip(name.parse().ok());
    both.ok_or_else(|| Failure::references_not_found(kind, &[name.chars().take(128).collect()]))
}

fn file_target(kind: &str, name: &str, file: docker_api::FileTarget) -> Result<FileTarget, Failure> {
    if file.name.is_empty() {
        return Err(Failure::invalid(format_args!(
            "malformed file {kind} reference, invalid target file name provided"
        )));
    }
    let number = |field: &str, text: &str| match text {
        // An empty UID or GID means 0, the default that Docker's clients send.
        "" => Ok(0),
        _ => text.parse().map_err(|_| {
            let (name, text): (String, String) = (name.chars().take(128).collect(), text.chars().take(64).collect());
            Failure::invalid(format_args!("invalid {field} {text:?} of {kind} '{name}': it must be a number"))
        }),
    };
    Ok(FileTarget {
        path: file.name.parse().map_err(Failure::invalid)?,
        uid: number("UID", &file.uid)?,
        gid: number("GID", &file.gid)?,
        mode: FileMode::try_from(file.mode & !docker_api::FileTarget::DIRECTORY).map_err(Failure::invalid)?,
        is_directory: file.mode & docker_api::FileTarget::DIRECTORY != 0,
    })
}

/// Converts a container's secret references.
pub(super) fn secrets_out(c: &ContainerSpec) -> Vec<docker_api::SecretReference> {
    let reference = |r: &SecretReference| docker_api::SecretReference {
        file: Some(file_out(&r.target)),
        secret_id: r.secret_id.to_string(),
        secret_name: r.secret_name.to_string(),
    };
    c.secrets.iter().map(reference).collect()
}

/// Converts a container's config references.
pub(super) fn configs_out(c: &ContainerSpec) -> Vec<docker_api::ConfigReference> {
    let reference = |r: &ConfigReference| docker_api::ConfigReference {
        file: match &r.target {
            ConfigTarget::File(file) => Some(file_out(file)),
            ConfigTarget::Runtime => None,
        },
        runtime: (r.target == ConfigTarget::Runtime).then(|| serde_json::json!({})),
        config_id: r.config_id.to_string(),
        config_name: r.config_name.to_string(),
    };
    c.configs.iter().map(reference).collect()
}

fn file_out(f: &FileTarget) -> docker_api::FileTarget {
    docker_api::FileTarget {
        name: f.path.to_string(),
        uid: f.uid.to_string(),
        gid: f.gid.to_string(),
        mode: f.mode.bits() | if f.is_directory { docker_api::FileTarget::DIRECTORY } else { 0 },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    /// Converts a service with this label, a plain variable, and two references to the secret `db`. Returns the target
    /// of each secret variable's reference.
    fn variables(label: &str) -> Result<Vec<String>, String> {
        let secret = |target: &str| json!({"SecretID": "s".repeat(25), "SecretName": "db", "File": {"Name": target}});
        let container = json!({"Image": "web", "Env": ["PLAIN=secret://db"], "Secrets": [secret("b"), secret("a")]});
        let labels = json!({"swarmlite.secret-env": label});
        let sent = json!({"Name": "web", "Labels": labels, "TaskTemplate": {"ContainerSpec": container}});
        let spec = crate::service_spec(&store::Snapshot::default(), serde_json::from_value(sent).unwrap(), None);
        let spec = spec.map_err(|error| docker_api::Failure::from(error).message)?;
        assert_eq!(spec.task.container().unwrap().env, ["PLAIN=secret://db"]);
        let found = spec.task.secret_variables().map(|(name, secret)| format!("{name} {}", secret.target.path));
        Ok(found.collect())
    }

    // Promise: secret-env
    #[test]
    fn label_assigns_variables_to_secret_references() {
        assert_eq!(variables("PASSWORD=db, KEY=db").unwrap(), ["KEY a", "PASSWORD a"]);
        assert!(variables("").unwrap().is_empty());
        let many = (0..257).map(|n| format!("V{n}=db")).collect::<Vec<_>>().join(",");
        for (label, reason) in [
            ("PASSWORD", "use VARIABLE=SECRET"),
            ("A=db,A=db", "listed twice"),
            ("PLAIN=db", "also has a plain variable"),
            ("A=other", "not among the service's secrets"),
            (many.as_str(), "at most 256"),
        ] {
            let error = variables(label).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
