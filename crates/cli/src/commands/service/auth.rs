//! The `--with-registry-auth` flag, which forwards the credentials stored by `docker login` to the engines that pull
//! the image.

use crate::context::Context;
use crate::error::CliError;

/// Returns the `X-Registry-Auth` header for an image. As in Docker, the credentials are empty if the user never logged
/// in, and those in `DOCKER_AUTH_CONFIG` take precedence.
pub(crate) async fn header(ctx: &Context, image: &str) -> Result<String, CliError> {
    static WARNING: std::sync::Once = std::sync::Once::new();
    match logins::header_from_variable(&std::env::var("DOCKER_AUTH_CONFIG").unwrap_or_default(), image) {
        Ok(Some(header)) => return Ok(header),
        Ok(None) => {}
        Err(error) => WARNING.call_once(|| ctx.note(format_args!("Warning: ignoring DOCKER_AUTH_CONFIG: {error}"))),
    }
    let path = logins::config_path().ok_or_else(|| {
        CliError::text(
            "--with-registry-auth: cannot find Docker's credentials because neither DOCKER_CONFIG nor HOME is set",
        )
    })?;
    logins::header(&*ctx.disk, &path, image).await.map_err(|error| CliError::text(error.to_string()))
}
