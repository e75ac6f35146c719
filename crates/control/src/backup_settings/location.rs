//! Validates the location of a backup repository.

/// The maximum length of a location.
const LOCATION_BYTES_MAX: usize = 1024;

const PASSWORD_IN_LOCATION: &str = "the location must not contain credentials, because everyone who can inspect the \
                                    swarm can read it; put them in the backup secret";
const SFTP_PASSWORD: &str = "the location must not contain credentials other than the user name, and SFTP \
                             passwords are not supported; set SSH_PRIVATE_KEY in the backup secret";

/// Checks that the text is an S3, SFTP or directory location in restic's syntax. The error never repeats the text,
/// which may contain a password.
pub(super) fn check_location(location: &str) -> Result<(), &'static str> {
    if location.len() > LOCATION_BYTES_MAX || location.contains(char::is_control) {
        return Err("the location must have at most 1024 bytes and no control characters");
    }
    match location.split_once(':') {
        _ if location == "/" => Err("the root directory cannot be a repository; name a directory such as /mnt/backups"),
        _ if location.starts_with('/') => Ok(()),
        Some(("s3", rest)) => check_s3(rest),
        Some(("sftp", rest)) => check_sftp(rest),
        _ => Err("expected s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH or an absolute path"),
    }
}

fn check_s3(rest: &str) -> Result<(), &'static str> {
    // Search the whole text for credentials. In `KEY:SECRET@HOST/BUCKET`, the secret can contain a slash, so the `@`
    // may come after the first slash.
    if rest.contains(['@', '?']) {
        return Err(PASSWORD_IN_LOCATION);
    }
    let address = ["https://", "http://", "//"].iter().find_map(|scheme| rest.strip_prefix(scheme)).unwrap_or(rest);
    match address.split_once('/') {
        Some((host, path)) if is_plain(host) && !path.is_empty() && !path.starts_with('/') => Ok(()),
        _ => Err("expected s3:https://HOST/BUCKET, or s3:s3.REGION.amazonaws.com/BUCKET for Amazon S3"),
    }
}

fn check_sftp(rest: &str) -> Result<(), &'static str> {
    let (rest, separator) = rest.strip_prefix("//").map_or((rest, ':'), |url| (url, '/'));
    let (user, address) = rest.rsplit_once('@').map_or((None, rest), |(user, address)| (Some(user), address));
    if user.is_some_and(|user| user.contains(':')) {
        return Err(SFTP_PASSWORD);
    }
    match address.split_once(separator) {
        Some((host, path)) if is_plain(host) && user.is_none_or(is_plain) && !path.is_empty() => Ok(()),
        _ => Err("expected sftp:USER@HOST:/PATH, or sftp://USER@HOST:PORT//PATH for another port"),
    }
}

/// Returns true if the text is a valid user name or `HOST[:PORT]`. A leading `-` is invalid, because `ssh` would parse
/// the text as an option.
fn is_plain(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]@".contains(c))
}
