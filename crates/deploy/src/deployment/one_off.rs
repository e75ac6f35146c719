//! Prepares a one-off command of a service as its Compose file defines it now. No deployed service changes.

use super::image::image_of;
use super::{Deployment, LocalImages, Options, ResolveImage, ResolvedService};
use crate::change_set::NewObjects;
use crate::compare::is_equivalent;
use crate::error::CommandError;
use crate::session::StackSession;
use crate::{atomic, plan, resolve, validate};
use docker_api::{RunRequest, Secret, SecretOrConfigSpec, ServiceSpec, StackChanges};
use labels::RELATIVE_MOUNT;
use model::ImageReference;
use stack::{PullPolicy, Stack};

/// Builds the image of the stack's only service, and creates the networks, secrets and configs that the swarm lacks.
/// Adds the service to `request`, unless the deployed one has the same container.
///
/// # Errors
/// Fails if a deployment of the service would, or if the command could not get a secret or config of the files.
pub async fn prepare_command(
    session: &StackSession<'_>,
    mut stack: Stack,
    options: Options,
    images: &dyn LocalImages,
    request: &mut RunRequest,
) -> Result<(), CommandError> {
    stack.services.retain(|service| stack::pre_start_owner(&service.spec).is_none());
    let mut deployment = Deployment { images: Some(images), ..Deployment::new(session, options) };
    deployment.refuse_missing_inputs().await?;
    deployment.check_problems(&mut stack).await?;
    deployment.read_services(&stack).await?;
    crate::grant::drop_container_names(session, session.stack, &mut stack, &deployment.existing).await;
    deployment.build(&mut stack).await?;
    deployment.choose_resolution(&stack).await?;
    deployment.look_up_images(&stack).await?;
    if !deployment.options.plan {
        images.push(&stack).await?;
    }
    deployment.provide_objects(&stack).await?;

    for service in &stack.services {
        let ResolvedService { spec, mut auth, .. } =
            deployment.resolve_service(&service.spec, &NewObjects::new()).await?;
        let is_deployed = deployment.existing.get(&spec.name).is_some_and(|old| {
            is_equivalent(&old.spec, &ServiceSpec { task_template: spec.task_template.clone(), ..old.spec.clone() })
        });
        if !is_deployed {
            request.login = Secret(auth.pop().map(|(_, login)| login).unwrap_or_default());
            (request.service, request.directories) = (Some(Box::new(spec)), stack.directories.clone());
        }
    }
    Ok(())
}

impl Deployment<'_> {
    /// Compose runs the image that the server has, so a tag in a registry keeps its deployed digest. A tag that the user
    /// has pushed again names a new image.
    async fn choose_resolution(&mut self, stack: &Stack) -> Result<(), CommandError> {
        self.options.resolve_image = ResolveImage::Changed;
        for service in stack.services.iter().filter(|service| service.build.is_none()) {
            let tag = ImageReference::new(image_of(&service.spec)).short_tagged();
            if service.pull_policy == PullPolicy::Always || resolve::pushed_tags(self.ctx).await?.contains(&tag) {
                self.options.resolve_image = ResolveImage::Always;
            }
        }
        Ok(())
    }

    async fn provide_objects(&self, stack: &Stack) -> Result<(), CommandError> {
        let steps = self.prepare(stack).await?;
        let networks = steps.new_networks.iter().map(|network| (*network).clone()).collect();
        let (mut new, mut existing) = (StackChanges { networks, ..StackChanges::default() }, StackChanges::default());
        for (kind, file, old) in steps.files {
            // The name of a relative mount's config has the hash of its data.
            let is_known =
                |file: &SecretOrConfigSpec| file.labels.contains_key(RELATIVE_MOUNT) || file.data.0.is_empty();
            let changes = if old.is_some() { &mut existing } else { &mut new };
            if old.is_none() || !is_known(file) {
                if kind == "secret" { &mut changes.secrets } else { &mut changes.configs }.push(file.clone());
            }
        }
        // New data would also reach the deployed services.
        if existing != StackChanges::default() {
            let report = plan::request_joint(self.ctx, &existing).await?;
            if report.changes {
                return Err(CommandError::text(format!(
                    "cannot run the command with the secrets and configs of the files, because the deployed ones differ \
                     ({}): apply them with `swarmlite restart` or `swarmlite up`, or keep them with `swarmlite service run`",
                    report.objects.join("; ")
                )));
            }
        }
        if new == StackChanges::default() {
            return Ok(());
        }
        if self.options.plan {
            return Err(CommandError::text(
                "cannot plan the command, because it first needs new networks, secrets or configs",
            ));
        }
        validate::reject(stack, atomic::commit(self.ctx, &new).await?.errors, |_, _| false)?;
        Ok(self.session.refresh().await?)
    }
}
