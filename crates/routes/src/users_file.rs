//! Parses the users for basic authentication, from labels and from htpasswd files. The option `basicauth.usersfile`
//! names a swarm secret that holds such a file. Managers pass only the secret's ID with the routes. The proxy receives
//! the content separately, and adds the users to the route itself.

use crate::problem::{Problem, Sensitive};
use crate::values::split_list;
use labels::HTPASSWD;
use std::collections::BTreeMap;

/// The maximum bcrypt cost. Each increment doubles the time, and 14 takes about a second.
const MAX_BCRYPT_COST: u32 = 14;
const MAX_BYTES: usize = 64 * 1024;

/// The users of each secret, or the reason why it is unusable, by secret name.
#[derive(Default)]
pub(crate) struct UsersFiles(BTreeMap<String, Result<Vec<Sensitive>, String>>);

/// Checks the data of a secret that holds a users file.
///
/// # Errors
/// Fails if the data is not a usable htpasswd file.
pub fn check_users_file(data: &[u8]) -> Result<(), String> {
    parse(&String::from_utf8_lossy(data)).map(|_| ())
}

/// Parses htpasswd lines. Error messages never quote the secret's content.
fn parse(text: &str) -> Result<Vec<&str>, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("is larger than {MAX_BYTES} bytes: remove some users"));
    }
    let mut users = Vec::new();
    for (at, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if line.contains(',') || excessive_cost(line).is_some() || !is_entry(line) {
            return Err(format!("has an invalid entry on line {}: create it with htpasswd -B -C 10", at + 1));
        }
        users.push(line);
    }
    // Reverse the list to match Traefik. If a name appears twice, Traefik uses the last entry, whereas the proxy uses
    // the first.
    users.reverse();
    if users.is_empty() { Err("has no users: recreate it with htpasswd -B".to_owned()) } else { Ok(users) }
}

impl UsersFiles {
    /// Reads the users of each secret in `files`. `data` maps secret IDs to their content. If `data` is `None`, each
    /// secret's ID is stored as a placeholder for its users. No login can match the placeholder, because it is not a
    /// `name:hash` entry.
    pub(crate) fn read(
        files: &BTreeMap<String, Result<String, String>>,
        data: Option<&BTreeMap<&str, &str>>,
    ) -> UsersFiles {
        let users = |id: String| match data {
            Some(data) => parse(data.get(id.as_str()).copied().unwrap_or_default())
                .map(|users| users.into_iter().map(Sensitive::from).collect()),
            None => Ok(vec![Sensitive::from(id.as_str())]),
        };
        UsersFiles(
            files.iter().map(|(name, id)| (name.clone(), id.clone().and_then(users))).collect::<BTreeMap<_, _>>(),
        )
    }

    pub(crate) fn users(&self, name: &str) -> Result<Vec<Sensitive>, String> {
        match self.0.get(name) {
            Some(users) => users.clone().map_err(|error| format!("secret {name} {error}")),
            None => Err(format!(
                "basicauth.usersfile needs a secret named {name} with the label {HTPASSWD}=true: create the secret, or add the label"
            )),
        }
    }
}

/// Parses a list of `name:hash` entries with the hash formats that Traefik supports.
pub(crate) fn parse_users(text: &str) -> Result<Vec<Sensitive>, Problem> {
    if let Some(cost) = split_list(text).find_map(excessive_cost) {
        let text = format!("bcrypt cost {cost} makes logins too slow: create a new hash with htpasswd -B -C 10");
        return Err(Problem::public(text));
    }
    let users: Vec<Sensitive> = split_list(text).map(Sensitive::from).collect();
    if users.is_empty() || !users.iter().all(|user| is_entry(user.expose())) {
        let text = "expected a list of name:hash entries from htpasswd -B; in a Compose file, write each $ as $$";
        return Err(text.into());
    }
    Ok(users)
}

fn is_entry(user: &str) -> bool {
    const HASHES: [&str; 7] = ["$apr1$", "$1$", "{SHA}", "$2a$", "$2b$", "$2x$", "$2y$"];
    user.split_once(':').is_some_and(|(name, hash)| {
        !name.is_empty() && !hash.contains(':') && HASHES.iter().any(|kind| hash.starts_with(kind))
    })
}

/// Returns an entry's bcrypt cost if it exceeds the maximum.
fn excessive_cost(user: &str) -> Option<u32> {
    user.split_once(":$2")?.1.split('$').nth(1)?.parse::<u32>().ok().filter(|cost| *cost > MAX_BCRYPT_COST)
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, MAX_BYTES, Sensitive, check_users_file};
    use crate::{
        Labels, MiddlewareStep, RouteInput, RouteSettings, ServiceInput, parse_dynamic_config, read, read_with_users,
    };

    fn input(middleware: &str, data: Option<&str>) -> RouteInput {
        let own = [
            ("routers.a.rule", "Host(`a.org`)"),
            ("routers.a.middlewares", middleware),
            ("middlewares.m.basicauth.users", "ann:{SHA}own"),
            ("middlewares.m.basicauth.usersFile", "/run/secrets/staff"),
        ];
        let labels = Labels::from(own.map(|(key, value)| (format!("traefik.http.{key}"), value.to_owned())));
        let file = parse_dynamic_config("http.middlewares.m.basicAuth.usersFile = '/etc/staff'").unwrap();
        let mut input = RouteInput::new(
            &RouteSettings { file, ..RouteSettings::default() },
            vec![ServiceInput::from_traefik(&labels)],
        );
        let id = data.map(|data| check_users_file(data.as_bytes()).map(|()| "id".to_owned()));
        input.users_files.extend(id.map(|id| ("staff".to_owned(), id)));
        input
    }

    #[test]
    fn listed_users_and_later_lines_take_precedence() {
        let data = "# Staff\r\nann:{SHA}old\r\n\n ann:{SHA}new\n";
        let users = ["ann:{SHA}own", "ann:{SHA}new", "ann:{SHA}old"].map(Sensitive::from);
        for (middleware, from) in [("m", 0), ("m@file", 1)] {
            let input = input(middleware, Some(data));
            let route = read_with_users(&input, Some(&BTreeMap::from([("id", data)]))).remove(0).routes.remove(0);
            assert!(route.is_open);
            assert_eq!(route.middlewares.steps, [MiddlewareStep::BasicAuth(users[from..].to_vec())]);
            assert!(!read_with_users(&input, Some(&BTreeMap::new()))[0].routes[0].is_open);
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
            let parsed = read(&input("m", data)).remove(0);
            let error = parsed.errors[0].expose();
            assert!(!parsed.routes[0].is_open && error.contains(problem) && !error.contains("hunter2"), "{error}");
        }
    }
}
