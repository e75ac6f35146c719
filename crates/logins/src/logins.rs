//! Reads the registry credentials that `docker login` stored. The CLI sends the user's credentials to the swarm if
//! `--with-registry-auth` is set. If a registry rejects a pull, the node retries with the credentials stored on its
//! host.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, URL_SAFE};
use base64::{Engine as _, alphabet};
use model::ImageReference;
use seams::Disk;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

/// Timeout for a credential helper, which may query a keyring.
const HELPER_TIMEOUT: Duration = Duration::from_secs(30);
/// The user name that a helper returns when the secret is an identity token.
const TOKEN_USER: &str = "<token>";
/// The key under which `docker login` stores the credentials for Docker Hub.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// The error for a stored login that cannot be read. Its message never contains credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LoginError(String);

/// The registry settings in Docker's `config.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DockerConfig {
    auths: Option<BTreeMap<String, StoredLogin>>,
    #[serde(rename = "credsStore")]
    creds_store: Option<String>,
    #[serde(rename = "credHelpers")]
    cred_helpers: Option<BTreeMap<String, String>>,
}

/// A login in `config.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct StoredLogin {
    /// Base64 of `user:password`. Some other tools write separate fields instead.
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
}

/// A login returned by a credential helper.
#[derive(Deserialize)]
struct HelperLogin {
    #[serde(rename = "Username")]
    username: String,
    #[serde(rename = "Secret")]
    secret: String,
}

/// Returns the path of Docker's `config.json` for this process: in `$DOCKER_CONFIG`, or else in `~/.docker`. If `HOME`
/// is unset, as it is for systemd system services, the home directory comes from the user database.
pub fn config_path() -> Option<PathBuf> {
    let directory = std::env::var_os("DOCKER_CONFIG").filter(|d| !d.is_empty()).map(PathBuf::from);
    Some(directory.or_else(|| Some(std::env::home_dir()?.join(".docker")))?.join("config.json"))
}

/// Returns the value of `X-Registry-Auth` for an image, from the `config.json` at `path` or the credential helper that
/// it names. If there is no login for the image's registry, the value encodes an empty login (`{}`), as in Docker.
///
/// # Errors
/// Fails if the file or the login in it is invalid, or if the helper fails.
pub async fn header(disk: &dyn Disk, path: &Path, image: &str) -> Result<String, LoginError> {
    let registry = registry_of(image);
    let contents = disk.read(path).await.map_err(|e| LoginError(format!("failed to read {}: {e}", path.display())))?;
    let config: DockerConfig = match contents {
        None => DockerConfig::default(),
        Some(bytes) if bytes.trim_ascii().is_empty() => DockerConfig::default(),
        Some(bytes) => serde_json::from_slice(&bytes).map_err(|e| {
            // Report only the position, because the parser's message could quote a password.
            let (path, line, column) = (path.display(), e.line(), e.column());
            LoginError(format!(
                "failed to parse the Docker configuration {path}: invalid at line {line} column {column}"
            ))
        })?,
    };
    let registry_helper = config.cred_helpers.unwrap_or_default().remove(&registry);
    let helper = registry_helper.or(config.creds_store).unwrap_or_default();
    let login = if helper.is_empty() {
        login_from_config(&registry, &config.auths.unwrap_or_default())?
    } else {
        login_from_helper(&registry, &helper).await?
    };
    Ok(encode_base64(login.to_string().as_bytes()))
}

/// Returns the value of `X-Registry-Auth` for an image, if this value of `DOCKER_AUTH_CONFIG` has a login for its
/// registry. The value has the form of `config.json`, as in GitLab CI, but its credential helpers are ignored.
///
/// # Errors
/// Fails if the value or that login is invalid.
pub fn header_from_variable(value: &str, image: &str) -> Result<Option<String>, LoginError> {
    if value.trim().is_empty() {
        return Ok(None);
    }
    let config: DockerConfig = serde_json::from_str(value).map_err(|e| {
        // Report only the position, because the parser's message could quote a password.
        let (line, column) = (e.line(), e.column());
        let form = r#"{"auths": {"REGISTRY": {"auth": "BASE64"}}}"#;
        LoginError(format!("it is invalid at line {line} column {column}; use the form {form}"))
    })?;
    let (registry, mut logins) = (registry_of(image), BTreeMap::new());
    for (address, mut login) in config.auths.unwrap_or_default() {
        // `base64` breaks long lines.
        login.auth.retain(|character| !character.is_ascii_whitespace());
        let is_hub = matches!(host_of(&address), "docker.io" | "index.docker.io");
        logins.insert(if is_hub { DOCKER_HUB.to_owned() } else { address }, login);
    }
    let login = login_from_config(&registry, &logins).map_err(|_| {
        LoginError(format!("the `auth` of {registry} is invalid; set it to the base64 encoding of USER:PASSWORD"))
    })?;
    Ok(Some(encode_base64(login.to_string().as_bytes())).filter(|header| is_login(header)))
}

/// Returns the user name and the password in an `X-Registry-Auth` value, if it has both.
pub fn password_of(header: &str) -> Option<(String, String)> {
    let login: StoredLogin = serde_json::from_slice(&decode_base64(header)?).ok()?;
    (!login.username.is_empty() && !login.password.is_empty()).then_some((login.username, login.password))
}

/// Returns whether an `X-Registry-Auth` value contains credentials.
pub fn is_login(header: &str) -> bool {
    header != encode_base64(b"{}")
}

fn login_from_config(registry: &str, logins: &BTreeMap<String, StoredLogin>) -> Result<serde_json::Value, LoginError> {
    // A login may be stored under a URL such as `https://host/v2/`, so fall back to comparing only the host.
    let by_host = || logins.iter().find(|(address, _)| host_of(address) == registry).map(|(_, stored)| stored);
    let Some(stored) = logins.get(registry).or_else(by_host) else { return Ok(json!({})) };
    let decoded = decode_base64(&stored.auth).and_then(|bytes| String::from_utf8(bytes).ok());
    let login = match (stored.auth.as_str(), stored.username.as_str()) {
        ("", "") => return Ok(json!({})),
        ("", username) => Some((username, stored.password.as_str())),
        _ => decoded.as_deref().and_then(|text| text.trim_end_matches('\0').split_once(':')),
    };
    let (username, password) = login.ok_or_else(|| {
        LoginError(format!(
            "the login for {registry} in the Docker configuration is invalid: log in again with `docker login`"
        ))
    })?;
    if stored.identitytoken.is_empty() {
        return Ok(json!({"username": username, "password": password, "serveraddress": registry}));
    }
    Ok(json!({"username": username, "identitytoken": stored.identitytoken, "serveraddress": registry}))
}

fn host_of(address: &str) -> &str {
    let rest = address.strip_prefix("https://").or_else(|| address.strip_prefix("http://")).unwrap_or(address);
    rest.split('/').next().unwrap_or(rest)
}

/// Gets a login from `docker-credential-NAME`.
async fn login_from_helper(registry: &str, name: &str) -> Result<serde_json::Value, LoginError> {
    let program = format!("docker-credential-{name}");
    let failed = |reason: String| LoginError(format!("{program} failed to get the login for {registry}: {reason}"));
    let mut command = tokio::process::Command::new(&program);
    let mut child = command
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| LoginError(format!("cannot run {program} to get the login for {registry}: {e}")))?;
    if let Some(mut stdin) = child.stdin.take() {
        // Ignore write errors: a helper that exits early reports the reason in its output.
        let _ = stdin.write_all(registry.as_bytes()).await;
    }
    let output = tokio::time::timeout(HELPER_TIMEOUT, child.wait_with_output()).await;
    let output = output
        .map_err(|_| failed(format!("no response within {HELPER_TIMEOUT:?}")))?
        .map_err(|e| failed(e.to_string()))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        // Not an error: the user has not logged in to this registry.
        if reason.contains("credentials not found") {
            return Ok(json!({}));
        }
        return Err(failed(reason));
    }
    let login: HelperLogin =
        serde_json::from_slice(&output.stdout).map_err(|_| failed("invalid response".to_owned()))?;
    Ok(if login.username == TOKEN_USER {
        json!({"identitytoken": login.secret, "serveraddress": registry})
    } else {
        json!({"username": login.username, "password": login.secret, "serveraddress": registry})
    })
}

/// Returns the registry of an image, as the key under which its login is stored.
pub fn registry_of(image: &str) -> String {
    ImageReference::new(image).registry().unwrap_or(DOCKER_HUB).to_owned()
}

/// Encodes URL-safe base64, which `X-Registry-Auth` uses.
fn encode_base64(bytes: &[u8]) -> String {
    URL_SAFE.encode(bytes)
}

/// Decodes standard or URL-safe base64, with or without padding. Returns `None` if the input is invalid.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurpose =
        GeneralPurpose::new(&alphabet::URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));
    LENIENT.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_round_trips() {
        for (bytes, text) in
            [(b"" as &[u8], ""), (b"f", "Zg=="), (b"fo", "Zm8="), (b"foo", "Zm9v"), (b"\xfb\xff", "-_8=")]
        {
            assert_eq!(encode_base64(bytes), text);
            assert_eq!(decode_base64(text).as_deref(), Some(bytes));
        }
        assert_eq!(decode_base64("+/8=").as_deref(), Some(b"\xfb\xff" as &[u8]));
        assert_eq!(decode_base64("a b"), None);
    }

    #[test]
    fn registry_is_derived_from_image() {
        for (image, expected) in [
            ("nginx:latest", DOCKER_HUB),
            ("library/nginx", DOCKER_HUB),
            ("docker.io/library/nginx", DOCKER_HUB),
            ("registry.example/a/b:1", "registry.example"),
            ("localhost:5000/a", "localhost:5000"),
            ("Host/a", "Host"),
        ] {
            assert_eq!(registry_of(image), expected);
        }
    }

    #[test]
    fn variable_is_read_as_by_the_docker_cli_and_gitlab() {
        let read = |value: &str, image| header_from_variable(value, image).map(|found| password_of(&found?));
        let value =
            json!({"auths": {"r:5000": {"auth": "dXNlcjpwYTpzcw=="}, DOCKER_HUB: {"auth": "dTpw"}}}).to_string();
        assert_eq!(read(&value, "r:5000/web"), Ok(Some(("user".into(), "pa:ss".into()))));
        assert_eq!(read(&value, "postgres"), Ok(Some(("u".into(), "p".into()))));
        let of_gitlab = json!({"credHelpers": {"other": "ecr"}, "auths": {
            "https://r.test": {"auth": "dT\npw"}, "docker.io": {"username": "u", "password": "p"}}});
        for image in ["r.test/web", "postgres"] {
            assert_eq!(read(&of_gitlab.to_string(), image), Ok(Some(("u".into(), "p".into()))), "{image}");
        }
        for none in [value.as_str(), "", " ", "{}", r#"{"credsStore": "pass"}"#] {
            assert_eq!(read(none, "r.test/web"), Ok(None), "{none}");
        }
        for invalid in [r#"{"auths": "hunter2"}"#, r#"{"auths": {"r.test": {"auth": "hunter2"}}}"#, "{} {}"] {
            assert!(!read(invalid, "r.test/web").unwrap_err().to_string().contains("hunter2"), "{invalid}");
        }
    }

    // Tools store logins in different formats. Every format that the `docker` CLI reads must be accepted.
    #[test]
    fn stored_login_is_read_in_all_formats() {
        let login = |auths: serde_json::Value| {
            let config: DockerConfig = serde_json::from_value(json!({ "auths": auths })).unwrap();
            login_from_config("r:5000", &config.auths.unwrap_or_default())
        };
        let expected = json!({"username": "user", "password": "pa:ss", "serveraddress": "r:5000"});
        let whole = json!({"auth": "dXNlcjpwYTpzcw=="});
        for found in [
            json!({ "r:5000": &whole }),
            json!({ "https://r:5000/v2/": &whole }),
            json!({ "http://r:5000": &whole, "r:5000": {"username": "user", "password": "pa:ss"} }),
        ] {
            assert_eq!(login(found.clone()).unwrap(), expected, "{found}");
        }
        for none in [json!(null), json!({}), json!({ "r:5000": {} }), json!({ "r": &whole, "r:5001": whole })] {
            assert_eq!(login(none.clone()).unwrap(), json!({}), "{none}");
        }
        assert!(login(json!({ "r:5000": {"auth": "!"} })).is_err());
    }
}
