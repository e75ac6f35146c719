//! `--with-registry-auth`: the credentials that `docker login` stored, for the engines that pull the image.

use crate::context::Context;
use crate::error::CliError;
use engine::logins;

/// The value of `X-Registry-Auth` for an image. A user who never logged in sends an empty login, as with Docker.
pub(crate) async fn header(ctx: &Context, image: &str) -> Result<String, CliError> {
    let path = logins::config_path().ok_or_else(|| {
        CliError::text("--with-registry-auth: neither DOCKER_CONFIG nor HOME says where Docker's logins are")
    })?;
    logins::header(&*ctx.disk, &path, image).await.map_err(|error| CliError::text(error.to_string()))
}
