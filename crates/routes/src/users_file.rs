//! The secrets that `basicauth.usersfile` names. Labels carry only their IDs, and only the proxy adds their users.

use crate::middleware::parse_users;
use crate::parsed::Labels;
use crate::settings::under_prefix;
use std::collections::BTreeMap;

/// The label that makes a secret available to the proxies as a users file.
pub const USERS_FILE_LABEL: &str = "swarmlite.htpasswd";
const ID_PREFIX: &str = "swarmlite.route.users-file.";
const ERROR_PREFIX: &str = "swarmlite.route.users-file-error.";
const MAX_BYTES: usize = 64 * 1024;

/// The users of each secret, or the reason why it is unusable, by secret name.
#[derive(Default)]
pub(crate) struct UsersFiles(BTreeMap<String, Result<Vec<String>, String>>);

/// Returns the internal label that announces a secret. It belongs in the labels of the first service.
pub fn users_file_label(name: &str, id: &str, data: &[u8]) -> (String, String) {
    match parse(&String::from_utf8_lossy(data)) {
        Ok(_) => (format!("{ID_PREFIX}{name}"), id.to_owned()),
        Err(error) => (format!("{ERROR_PREFIX}{name}"), error),
    }
}

/// Returns the IDs of the valid secrets that the labels of the first service announce.
pub fn users_file_ids(first: &Labels) -> Vec<String> {
    under_prefix(first, ID_PREFIX).into_values().collect()
}

/// Parses htpasswd lines. The errors contain no data.
fn parse(text: &str) -> Result<Vec<String>, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("is larger than {MAX_BYTES} bytes: remove some users"));
    }
    let mut users = Vec::new();
    for (at, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if line.contains(',') || parse_users(line).is_err() {
            return Err(format!("has an invalid entry on line {}: create it with htpasswd -B -C 10", at + 1));
        }
        users.push(line.to_owned());
    }
    // Traefik uses the last entry for a name, and the proxy uses the first.
    users.reverse();
    if users.is_empty() { Err("has no users: add a line from htpasswd -B".to_owned()) } else { Ok(users) }
}

impl UsersFiles {
    /// Reads the announced secrets from `data`, which is keyed by ID. Without `data`, a secret's ID stands in for its
    /// users. It has no colon, so it matches no credentials.
    pub(crate) fn read(first: &Labels, data: Option<&BTreeMap<&str, &str>>) -> UsersFiles {
        let mut files = BTreeMap::new();
        for (name, id) in under_prefix(first, ID_PREFIX) {
            let users = match data {
                Some(data) => parse(data.get(id.as_str()).copied().unwrap_or_default()),
                None => Ok(vec![id]),
            };
            files.insert(name, users);
        }
        files.extend(under_prefix(first, ERROR_PREFIX).into_iter().map(|(name, error)| (name, Err(error))));
        UsersFiles(files)
    }

    pub(crate) fn users(&self, name: &str) -> Result<Vec<String>, String> {
        match self.0.get(name) {
            Some(users) => users.clone().map_err(|error| format!("secret {name} {error}")),
            None => Err(format!(
                "basicauth.usersfile needs a secret named {name} with the label {USERS_FILE_LABEL}=true: create the secret, or add the label"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, Labels, MAX_BYTES, users_file_label};
    use crate::{MiddlewareStep, RouteSettings, parse_dynamic_config, read, read_with_users};

    fn labels(middleware: &str, data: Option<&str>) -> Labels {
        let own = [
            ("routers.a.rule", "Host(`a.org`)"),
            ("routers.a.middlewares", middleware),
            ("middlewares.m.basicauth.users", "ann:{SHA}own"),
            ("middlewares.m.basicauth.usersFile", "/run/secrets/staff"),
        ];
        let mut labels = Labels::from(own.map(|(key, value)| (format!("traefik.http.{key}"), value.to_owned())));
        let file = parse_dynamic_config("http.middlewares.m.basicAuth.usersFile = '/etc/staff'").unwrap();
        RouteSettings { file, ..RouteSettings::default() }.apply([&mut labels]);
        labels.extend(data.map(|data| users_file_label("staff", "id", data.as_bytes())));
        labels
    }

    #[test]
    fn listed_users_and_later_lines_take_precedence() {
        let data = "# Staff\r\nann:{SHA}old\r\n\n ann:{SHA}new\n";
        let users = ["ann:{SHA}own", "ann:{SHA}new", "ann:{SHA}old"].map(String::from);
        for (middleware, from) in [("m", 0), ("m@file", 1)] {
            let labels = labels(middleware, Some(data));
            let route = read_with_users([&labels], Some(&BTreeMap::from([("id", data)]))).remove(0).routes.remove(0);
            assert!(route.is_open && read([&labels])[0].routes[0].middlewares.needs_users_file());
            assert_eq!(route.middlewares.steps, [MiddlewareStep::BasicAuth(users[from..].to_vec())]);
            assert!(!read_with_users([&labels], Some(&BTreeMap::new()))[0].routes[0].is_open);
        }
    }

    #[test]
    fn unusable_secret_closes_the_route() {
        let large = "#".repeat(MAX_BYTES + 1);
        for (data, problem) in [
            (None, "needs a secret named staff"),
            (Some("a:{SHA}x\nb:hunter2"), "line 2"),
            (Some("# Nobody"), "no users"),
            (Some(large.as_str()), "larger than"),
        ] {
            let parsed = read([&labels("m", data)]).remove(0);
            let error = parsed.errors[0].to_string();
            assert!(!parsed.routes[0].is_open && error.contains(problem) && !error.contains("hunter2"), "{error}");
        }
    }
}
