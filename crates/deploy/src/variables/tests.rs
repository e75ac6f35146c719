//! Tests of the search for the variable that causes a loss.

use super::*;
use stack::{BuildMode, ProjectDirectory};

/// Files and variables, as pairs of a name and the content. The name of a variable starts with `$`.
struct Files(Vec<(String, String)>);

impl FileSource for Files {
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        let found = self.0.iter().find(|(name, _)| name == path.trim_start_matches("./"));
        found.map(|(_, text)| text.clone().into_bytes()).ok_or(std::io::ErrorKind::NotFound.into())
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.0.iter().find(|(key, _)| key.strip_prefix('$') == Some(name)).map(|(_, value)| value.clone())
    }
}

/// Loads a project whose service `web` has these keys. Returns its variables, and the spec of that service.
fn project(web: &str, others: &[(&str, &str)]) -> (ProjectVariables, Option<ServiceSpec>) {
    let text = format!("services: {{db: {{image: db}}, web: {{image: web, {web}}}}}");
    let all = others.iter().copied().chain([("compose.yaml", text.as_str())]);
    let files = Rc::new(Files(all.map(|(name, text)| (name.to_owned(), text.to_owned())).collect()));
    let (dialect, stack) = (Dialect::Compose, "shop".to_owned());
    let loaded = stack::load_with(&[], LoadOptions { dialect, ..LoadOptions::default() }, &*files).unwrap();
    let (converted, _) =
        stack::convert_leniently(&stack, &loaded, &ProjectDirectory::NONE, &*files, BuildMode::Never, dialect);
    let spec = converted.services.into_iter().map(|service| service.spec).find(|spec| spec.name == "shop_web");
    let (names, sources, profiles) = (loaded.set_variables, Vec::new(), Vec::new());
    let (inputs, empty) = (Inputs { variables: names, files: Vec::new() }, loaded.empty_variables);
    (ProjectVariables { inputs, empty, stack, dialect, sources, profiles, files }, spec)
}

/// Returns the variables that are blamed for a loss, if the first project has `values` and the second only `files`.
fn blamed(kind: &str, [first, second]: [&str; 2], values: &[(&str, &str)], files: &[(&str, &str)]) -> String {
    let ((had, old), (now, new)) = (project(first, &[values, files].concat()), project(second, files));
    let hazard = Hazard { kind: kind.to_owned(), ..Hazard::default() };
    let loss = Loss { hazard: &hazard, name: "web", old: &old.unwrap(), new: new.as_ref() };
    Vec::from_iter(now.omissions(&had.inputs.variables, &[loss]).into_iter().map(|(_, variable)| variable)).join(" ")
}

fn label(text: &str) -> String {
    format!("environment: {{A: $A, B: $B}}, deploy: {{labels: ['{text}']}}")
}

#[test]
fn unset_variable_is_blamed_for_the_label_that_it_changes() {
    for (kind, text, value) in [
        (Hazard::REMOVED_ROUTE, "swarmlite.route=${A:-dev.org}=80", "a.org"),
        (Hazard::REMOVED_ROUTE, "swarmlite.route=$A", "a.org"),
        (Hazard::REMOVED_ROUTE, "swarmlite.route=b.org${A:+,a.org}", "1"),
        (Hazard::REMOVED_ROUTE, "swarmlite.route=b.org,${A:-b.org}", "a.org"),
        (Hazard::REMOVED_ROUTE, "${A:-a=b}", "swarmlite.route=a.org"),
        (Hazard::REMOVED_ROUTE, "traefik.enable=${A:-false}", "true"),
        (Hazard::REMOVED_ROUTE, "traefik.http.routers.a.rule=Host(`${A:-dev.org}`)", "a.org"),
        (Hazard::REMOVED_SCHEDULE, "swarmlite.backup.schedule=${A:-}", "@daily"),
        (Hazard::REMOVED_SCHEDULE, "${A:+swarmlite.backup.schedule=@daily}", "1"),
        (Hazard::REPLACED_SCHEDULE, "swarmlite.backup.schedule=${A:-@weekly}", "@daily"),
    ] {
        assert_eq!(
            blamed(kind, [&label(text); 2].map(String::as_str), &[("$A", value), ("$B", "b")], &[]),
            "A",
            "{text}"
        );
    }
}

#[test]
fn removal_in_the_file_is_no_omission() {
    for (first, second) in [
        ("swarmlite.route=${A:-dev.org}", "a=b"),
        ("swarmlite.route=${A:-dev.org}", "swarmlite.route=b.org"),
        ("swarmlite.route=b.org", "swarmlite.backup.schedule=${A:-@daily}"),
        ("swarmlite.route=${A:-a.org},b.org", "swarmlite.route=${A:-a.org}"),
    ] {
        assert_eq!(
            blamed(Hazard::REMOVED_ROUTE, [&label(first), &label(second)], &[("$A", "a.org")], &[]),
            "",
            "{second}"
        );
    }
}

#[test]
fn unset_variable_is_blamed_for_a_port_unless_it_equals_its_default() {
    for (first, second, value, expected) in [
        ("'${A:-8080}:80'", None, "443", "A"),
        ("{published: '${A:-8080}', target: 80}", None, "443", "A"),
        ("'${A:-127.0.0.1}:80:80'", None, "0.0.0.0", "A"),
        ("'80-${A:-81}:80-${A:-81}'", None, "82", "A"),
        ("'${A:-8080}:80', '90:90'", Some("'${A:-8080}:80'"), "8080", ""),
        ("'${A:-8080}:80'", Some("'81:80'"), "443", ""),
    ] {
        let [first, second] = [first, second.unwrap_or(first)].map(|ports| format!("ports: [{ports}]"));
        assert_eq!(blamed(Hazard::REMOVED_PORT, [&first, &second], &[("$A", value)], &[]), expected, "{first}");
    }
}

#[test]
fn variable_is_followed_through_other_files() {
    let (route, base) = (label("swarmlite.route=${A:-dev.org}"), "services: {web: {image: web}}");
    let routed = format!("services: {{web: {{image: web, {route}}}}}");
    for (web, values, files, expected) in [
        (route.as_str(), (".env", "A=a.org"), vec![], "A"),
        (&route, ("$A", "a.org"), vec![("$A", "")], "A"),
        (&route, ("$C", "a"), vec![(".env", "A=${C:-dev}.org")], "C"),
        ("extends: {file: b.yml, service: web}", ("$A", "a.org"), vec![("b.yml", routed.as_str())], "A"),
        ("extends: {file: '${C:-a}.yml', service: web}", ("$C", "b"), vec![("a.yml", base), ("b.yml", &routed)], "C"),
        ("init: true", ("$COMPOSE_FILE", "compose.yaml:b.yml"), vec![("b.yml", &routed)], "COMPOSE_FILE"),
        ("profiles: [live]", ("$COMPOSE_PROFILES", "live"), vec![], "COMPOSE_PROFILES"),
        ("env_file: '${C:-a}.env'", ("$C", "b"), vec![("a.env", ""), ("b.env", "")], ""),
    ] {
        assert_eq!(blamed(Hazard::REMOVED_ROUTE, [web; 2], &[values], &files), expected, "{web}");
    }
}
