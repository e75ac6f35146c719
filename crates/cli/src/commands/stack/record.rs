//! What was deployed last, and before that, for `stack rollback`. The swarm keeps it as a config of the stack, so that any machine knows
//! it, and it goes with the stack.

use super::find_file;
use crate::context::Context;
use crate::error::CliError;
use docker_api::{Data, NetworkCreate, SecretOrConfigSpec, ServiceSpec};
use serde::{Deserialize, Serialize};
use stack::{STACK_LABEL, Stack, StackService};

/// The largest record that the swarm takes as a config.
const BYTES_MAX: usize = 500 << 10;
/// The longest name of a config.
const NAME_MAX: usize = 64;

/// A deployment: networks and services, as the API was asked for them, and what they refer to by name.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Deployed {
    pub(super) networks: Vec<NetworkCreate>,
    pub(super) services: Vec<ServiceSpec>,
}

/// The last two deployments that differ.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) now: Deployed,
    pub(super) before: Option<Deployed>,
}

// === impl Record ===

impl Record {
    pub(super) fn name(stack: &str) -> String {
        format!("swarmlite.stack.{stack}")
    }

    /// What is known of a stack; `None` of one that only `docker` has deployed.
    pub(super) async fn read(ctx: &Context, stack: &str) -> Result<Option<Record>, CliError> {
        let Some(config) = find_file(ctx, "config", &Record::name(stack)).await? else { return Ok(None) };
        let read = serde_json::from_slice(&config.spec.data.0);
        read.map(Some).map_err(|error| {
            let name = Record::name(stack);
            CliError::text(format!(
                "config {name} does not hold what was deployed: {error}; remove it, and deploy again"
            ))
        })
    }

    /// Remembers a deployment, unless it is the one that is known.
    pub(super) async fn add(ctx: &Context, stack: &str, now: Deployed) -> Result<(), CliError> {
        let known = Record::read(ctx, stack).await?.map(|record| record.now);
        if known.as_ref() == Some(&now) {
            return Ok(());
        }
        let name = Record::name(stack);
        let data =
            serde_json::to_vec(&Record { now, before: known }).map_err(|error| CliError::text(error.to_string()))?;
        let why_not = match (data.len() > BYTES_MAX, name.len() > NAME_MAX) {
            (true, _) => Some("it is too large to be kept"),
            (_, true) => Some("the stack's name is too long for that"),
            _ if name.ends_with(['-', '_', '.']) => Some("the stack's name must end with a letter or a digit for that"),
            _ => None,
        };
        if let Some(why) = why_not {
            ctx.note(format_args!("Note: `stack rollback` will not know this deployment: {why}"));
            return Ok(());
        }
        let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
        let config =
            SecretOrConfigSpec { name: name.clone(), labels, data: Data(data), ..SecretOrConfigSpec::default() };
        match find_file(ctx, "config", &name).await? {
            None => ctx.client.post("/configs/create", &[], &config).await?,
            Some(there) => {
                let query = [("version", there.version.index.to_string())];
                ctx.client.post(&format!("/configs/{}/update", there.id), &query, &config).await?
            }
        };
        Ok(())
    }
}

impl From<Deployed> for Stack {
    fn from(deployed: Deployed) -> Stack {
        let service = |spec| StackService { spec, ..StackService::default() };
        Stack {
            networks: deployed.networks,
            services: deployed.services.into_iter().map(service).collect(),
            ..Stack::default()
        }
    }
}
