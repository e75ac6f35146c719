//! Converts a Compose service's container settings.

use super::reader::{Field, Section};
use super::{Definitions, Dialect, StackScope, files, mounts};
use docker_api::{
    AppArmorOptions, ContainerSpec, CredentialSpec, DnsConfig, HealthConfig, Privileges, SeLinuxContext,
    SeccompOptions, Ulimit,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use text::command_words;

/// The name that stands for all capabilities.
const ALL: &str = "ALL";

/// Converts the container's keys. `variables` is the value of `environment`.
pub(super) fn container(
    scope: StackScope<'_>,
    service: &mut Section<'_>,
    variables: Option<Field<'_>>,
    definitions: &Definitions,
) -> ContainerSpec {
    let (capability_add, capability_drop) = capabilities(&service.texts("cap_add"), &service.texts("cap_drop"));
    let args = command(service.take("command"), "the image's command runs unless `entrypoint` is set");
    ContainerSpec {
        image: service.text("image"),
        labels: scope.label(service.labels("labels")),
        command: entrypoint(scope, service.take("entrypoint"), &args),
        args,
        hostname: service.text("hostname"),
        env: environment(scope, variables),
        dir: service.text("working_dir"),
        user: service.text("user"),
        groups: service.texts("group_add"),
        privileges: Some(privileges(service)),
        init: service.take("init").and_then(|field| field.flag()),
        stop_signal: service.text("stop_signal"),
        tty: service.flag("tty"),
        open_stdin: service.flag("stdin_open"),
        read_only: service.flag("read_only"),
        mounts: mounts::mounts(scope, definitions, service.take("volumes"), service.take("tmpfs")),
        stop_grace_period: service.duration("stop_grace_period"),
        healthcheck: service.take("healthcheck").map(|field| health(&field)),
        hosts: hosts(service.take("extra_hosts")),
        dns_config: dns(service),
        secrets: files::secrets(definitions, service.take("secrets")),
        configs: files::configs(definitions, service.take("configs")),
        isolation: service.text("isolation"),
        sysctls: service.labels("sysctls"),
        capability_add,
        capability_drop,
        ulimits: service.take("ulimits").map(|field| ulimits(&field)).unwrap_or_default(),
        oom_score_adj: service.take("oom_score_adj").and_then(|number| number.number()).unwrap_or_default(),
    }
}

/// Converts `entrypoint`. In Compose, an empty value clears that of the image.
fn entrypoint(scope: StackScope<'_>, field: Option<Field<'_>>, args: &[String]) -> Vec<String> {
    let is_empty = |field: &Field<'_>| match &field.node.value {
        crate::Value::List(items) => items.is_empty(),
        _ => field.scalar().is_some_and(|text| text.trim().is_empty()),
    };
    match field {
        Some(field) if scope.dialect == Dialect::Compose && is_empty(&field) => {
            if args.is_empty() {
                field.error("an empty value also clears the image's command in a swarm: set `command`");
            }
            vec![String::new()]
        }
        _ => command(field, "the image's entrypoint runs; use `entrypoint: [\"\"]` or `swarmlite deploy` to clear it"),
    }
}

/// Reads a list of arguments, or a string that is split as in a shell. The API treats an empty list as unset, so an
/// empty value has no effect. An empty value therefore produces a warning, and `if_empty` tells the user what runs
/// instead.
pub(super) fn command(field: Option<Field<'_>>, if_empty: &str) -> Vec<String> {
    let Some(field) = field else { return Vec::new() };
    let found = match field.scalar() {
        Some(_) => field.parse(|text| command_words(text).ok_or("unterminated quote")).unwrap_or_default(),
        None => field.texts(),
    };
    if found.is_empty() {
        field.note(format_args!("an empty value is ignored: {if_empty}"));
    }
    found
}

/// Returns true if a value uses the placeholders of a swarm, or escapes text for it. Other braces belong to the
/// application.
fn is_swarm_template(value: &str) -> bool {
    value.split("{{").skip(1).filter_map(|rest| rest.split("}}").next()).any(|action| {
        let names_placeholder = [".Service.", ".Node.", ".Task."].iter().any(|name| action.contains(name));
        names_placeholder || action.trim_start().starts_with(['"', '`'])
    })
}

pub(super) fn environment(scope: StackScope<'_>, field: Option<Field<'_>>) -> Vec<String> {
    let pair = |(key, value): (String, Option<String>)| match value {
        Some(value) if scope.dialect == Dialect::Compose && !is_swarm_template(&value) => {
            format!("{key}={}", value.replace("{{", "{{\"{{\"}}"))
        }
        Some(value) => format!("{key}={value}"),
        None => key,
    };
    let mut pairs: Vec<String> = field.map(|field| field.pairs()).unwrap_or_default().into_iter().map(pair).collect();
    pairs.sort();
    pairs
}

/// Converts `HOST:ADDRESS`, `HOST=ADDRESS` or a map to lines of `/etc/hosts`.
fn hosts(field: Option<Field<'_>>) -> Vec<String> {
    let Some(field) = field else { return Vec::new() };
    let line = |host: &str, address: &str| format!("{} {host}", address.trim_matches(['[', ']']));
    if let crate::Value::Map(_) = field.node.value {
        return field.labels().iter().map(|(host, address)| line(host, address)).collect();
    }
    let one = |field: &Field<'_>| {
        field.parse(|text| {
            let pair = text.split_once('=').or_else(|| text.split_once(':'));
            pair.map(|(host, address)| line(host, address)).ok_or_else(|| format!("`{text}` is not `HOST:ADDRESS`"))
        })
    };
    field.items().iter().filter_map(one).collect()
}

fn dns(service: &mut Section<'_>) -> Option<DnsConfig> {
    let config = DnsConfig {
        nameservers: service
            .take("dns")
            .iter()
            .flat_map(Field::one_or_many)
            .filter_map(|field| nameserver(&field))
            .collect(),
        search: service.texts("dns_search"),
        options: service.texts("dns_opt"),
    };
    (config != DnsConfig::default()).then_some(config)
}

/// Reads the IP address of a DNS server. Like Compose, skips an empty value, which an unset variable can produce.
fn nameserver(field: &Field<'_>) -> Option<String> {
    let address = field.parse(|text| {
        let is_valid = match text.split_once('%') {
            Some((address, zone)) => address.parse::<Ipv6Addr>().is_ok() && !zone.is_empty(),
            None => text.is_empty() || text.parse::<IpAddr>().is_ok(),
        };
        let invalid = || format!("invalid DNS server `{text}`: use one IP address without a port, such as `1.1.1.1`");
        is_valid.then(|| text.to_owned()).ok_or_else(invalid)
    });
    address.filter(|address| !address.is_empty())
}

fn health(field: &Field<'_>) -> HealthConfig {
    let mut health = field.section();
    let test = health.take("test").map(|test| match test.scalar() {
        Some(text) => vec!["CMD-SHELL".to_owned(), text],
        None => {
            let words = test.texts();
            if words.first().is_some_and(|first| !["CMD", "CMD-SHELL", "NONE"].contains(&first.as_str())) {
                test.note("must start with CMD, CMD-SHELL or NONE; otherwise the engine runs no health check");
            }
            words
        }
    });
    if health.flag("disable") {
        // Consume the other keys, so that they are not reported as unknown. They can be present when a base Compose
        // file configures the health check and an override file disables it.
        let _ = ["interval", "timeout", "start_period", "start_interval", "retries"].map(|key| health.take(key));
        health.end();
        return HealthConfig { test: vec!["NONE".to_owned()], ..HealthConfig::default() };
    }
    let found = HealthConfig {
        test: test.unwrap_or_default(),
        interval: health.duration("interval").unwrap_or_default(),
        timeout: health.duration("timeout").unwrap_or_default(),
        start_period: health.duration("start_period").unwrap_or_default(),
        start_interval: health.duration("start_interval").unwrap_or_default(),
        retries: health.take("retries").and_then(|number| number.number()).unwrap_or_default(),
    };
    health.end();
    found
}

/// Returns the added and the dropped capabilities. A capability in both lists is added.
fn capabilities(add: &[String], drop: &[String]) -> (Vec<String>, Vec<String>) {
    let all = |names: &[String]| -> BTreeSet<String> {
        let names: BTreeSet<String> = names.iter().map(|name| full_name(name)).collect();
        if names.contains(ALL) { [ALL.to_owned()].into() } else { names }
    };
    let (add, drop) = (all(add), all(drop));
    let dropped = drop.difference(&add).cloned().collect();
    (add.into_iter().collect(), dropped)
}

fn full_name(capability: &str) -> String {
    let name = capability.trim().to_ascii_uppercase();
    if name == ALL || name.starts_with("CAP_") { name } else { format!("CAP_{name}") }
}

fn ulimits(field: &Field<'_>) -> Vec<Ulimit> {
    let one = |(name, field): (&str, Field<'_>)| {
        let (soft, hard) = match field.scalar() {
            Some(_) => field.number().map(|limit| (limit, limit)).unzip(),
            None => {
                let mut both = field.section();
                let limits = ["soft", "hard"].map(|key| both.take(key).and_then(|limit| limit.number()));
                both.end();
                (limits[0], limits[1])
            }
        };
        let (Some(soft), Some(hard)) = (soft, hard) else {
            field.error("a ulimit must be a single number, or have both `soft` and `hard`");
            return None;
        };
        Some(Ulimit { name: name.to_owned(), hard, soft })
    };
    let by_name: BTreeMap<&str, Field<'_>> = field.entries().into_iter().collect();
    by_name.into_iter().filter_map(one).collect()
}

/// Converts `credential_spec` and `security_opt`.
fn privileges(service: &mut Section<'_>) -> Privileges {
    let mut found = Privileges::default();
    if let Some(mut spec) = service.section("credential_spec") {
        found.credential_spec = Some(CredentialSpec {
            config: spec.text("config"),
            file: spec.text("file"),
            registry: spec.text("registry"),
        });
        spec.end();
    }
    let options = service.take("security_opt").map(|field| field.items()).unwrap_or_default();
    for option in &options {
        let Some(text) = option.text() else { continue };
        let (name, value) = text.split_once(['=', ':']).unwrap_or((&text, "true"));
        match (name, value) {
            ("no-new-privileges", "true" | "false") => found.no_new_privileges = value == "true",
            ("seccomp", "unconfined") => {
                found.seccomp = Some(SeccompOptions { mode: value.to_owned(), ..SeccompOptions::default() });
            }
            ("apparmor", "unconfined") => found.apparmor = Some(AppArmorOptions { mode: "disabled".to_owned() }),
            ("label", "disable") => {
                found.selinux_context = Some(SeLinuxContext { disable: true, ..SeLinuxContext::default() });
            }
            _ => option.error(format_args!(
                "unsupported security option `{text}`: services support `no-new-privileges:true`, `seccomp=unconfined`, `apparmor=unconfined` and `label=disable`"
            )),
        }
    }
    found
}
