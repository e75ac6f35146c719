//! The sticky-session cookie, which routes a client back to the same task.

use crate::problem::Problem;
use crate::values::parse_bool;
use std::collections::BTreeMap;

/// The prefix of generated cookie names.
const DEFAULT_NAME_PREFIX: &str = "swarmlite-task";

/// The name and attributes of a sticky-session cookie.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cookie {
    /// The cookie name. Empty until a label sets it or it is derived from the service.
    pub name: String,
    /// The `Set-Cookie` attributes by name. Flags such as `HttpOnly` have an empty value.
    attributes: BTreeMap<&'static str, String>,
}

// === impl Cookie ===

impl Default for Cookie {
    fn default() -> Cookie {
        let attributes = [("Path", "/".to_owned()), ("HttpOnly", String::new())].into();
        Cookie { name: String::new(), attributes }
    }
}

impl Cookie {
    /// Derives a name from the service unless a label has set one. Services on one host need distinct names, because a
    /// browser stores one cookie per name and host.
    pub(crate) fn with_default_name(mut self, server: &str) -> Cookie {
        if self.name.is_empty() {
            // Hash with FNV-1a, because a service name may not be a valid cookie name.
            let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
            self.name = format!("{DEFAULT_NAME_PREFIX}-{:08x}", server.bytes().fold(0x811c_9dc5, mix));
        }
        self
    }

    /// Returns the `Set-Cookie` header value that sets the cookie to `value`.
    pub fn set_cookie_value(&self, value: &str) -> String {
        let attribute = |(name, value): (&&str, &String)| match value.as_str() {
            "" => format!("; {name}"),
            value => format!("; {name}={value}"),
        };
        format!("{}={value}{}", self.name, self.attributes.iter().map(attribute).collect::<String>())
    }

    /// Sets an option from a `sticky.cookie.OPTION` label, with Traefik's semantics.
    pub(crate) fn set(&mut self, option: &str, value: &str) -> Result<(), Problem> {
        let invalid = |kind: &'static str| Err(Problem::about(value, "`{}` is not a valid ").append(kind));
        let flag = || parse_bool(value).ok_or_else(|| Problem::about(value, "`{}` is neither `true` nor `false`"));
        let (attribute, setting) = match option {
            "name" if is_token(value) && !value.is_empty() => {
                value.clone_into(&mut self.name);
                return Ok(());
            }
            "name" => return invalid("cookie name"),
            "secure" => ("Secure", flag()?.then(String::new)),
            "httponly" => ("HttpOnly", flag()?.then(String::new)),
            "samesite" => match value.to_ascii_lowercase().as_str() {
                "none" => ("SameSite", Some("None".to_owned())),
                "lax" => ("SameSite", Some("Lax".to_owned())),
                "strict" => ("SameSite", Some("Strict".to_owned())),
                _ => return Err(Problem::about(value, "`{}` is not supported: use `none`, `lax` or `strict`")),
            },
            // Zero means a session cookie. A negative value expires the cookie immediately.
            "maxage" => match value.parse::<i64>() {
                Ok(seconds) => ("Max-Age", Some(seconds.max(0).to_string()).filter(|_| seconds != 0)),
                Err(_) => return invalid("number of seconds"),
            },
            "domain" if is_token(value) => ("Domain", Some(value.to_owned()).filter(|domain| !domain.is_empty())),
            "domain" => return invalid("domain"),
            "path" if value.starts_with('/') && value.split('/').all(is_token) => ("Path", Some(value.to_owned())),
            "path" => return invalid("cookie path"),
            _ => return Err("this label is not supported".into()),
        };
        match setting {
            Some(setting) => drop(self.attributes.insert(attribute, setting)),
            None => drop(self.attributes.remove(attribute)),
        }
        Ok(())
    }
}

fn is_token(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::Cookie;

    #[test]
    fn cookie_attributes_follow_labels() {
        let mut cookie = Cookie::default().with_default_name("a");
        assert_eq!(cookie.set_cookie_value("1"), "swarmlite-task-e40c292c=1; HttpOnly; Path=/");
        for (option, value) in
            [("name", "io"), ("secure", "true"), ("samesite", "none"), ("maxage", "60"), ("domain", "a.org")]
        {
            cookie.set(option, value).unwrap();
        }
        assert_eq!(
            cookie.set_cookie_value("1"),
            "io=1; Domain=a.org; HttpOnly; Max-Age=60; Path=/; SameSite=None; Secure"
        );
        for (option, value) in [
            ("httponly", "false"),
            ("secure", "0"),
            ("maxage", "0"),
            ("domain", ""),
            ("path", "/x"),
            ("samesite", "Lax"),
        ] {
            cookie.set(option, value).unwrap();
        }
        assert_eq!(cookie.clone().with_default_name("b").set_cookie_value("1"), "io=1; Path=/x; SameSite=Lax");
        for (option, value) in
            [("name", "a;b"), ("secure", "yes"), ("samesite", "x"), ("domain", "a;b"), ("path", "/;"), ("maxage", "1h")]
        {
            cookie.set(option, value).unwrap_err();
        }
    }
}
