//! Rebuilds a lost swarm on new machines from its backup repository, for `swarmlite recover`.
//!
//! The first machine restores the state without the old nodes, and stores a [`Recovery`] record in it. The others join
//! as they do in `node add`. `data` then restores the volumes and starts the services, and `sites` waits until they
//! answer. Every step reads its progress from the swarm, so repeating the command resumes an interrupted run.

mod data;
mod requests;
mod sites;

pub use data::{Data, back_up, restore};
pub use sites::Sites;

use crate::add::{self, Encryption, FirewallMode, RESUMABLE, Survey, UNCHANGED};
use crate::context::Context;
use crate::error::with_advice;
use crate::facts::Facts;
use crate::machine::Machine;
use crate::setup::Target;
use crate::source::Source;
use crate::ssh::Destination;
use deploy::CommandError;
use docker_api::{GoTime, SecretOrConfig};
use model::{HistoryChoice, Recovery};

/// Restores the state, and starts the daemon on it.
const RECOVER: &str = include_str!("../scripts/recover.sh");
/// Prints the config that the argument names, or nothing if the manager does not have it. Fails if the manager does
/// not respond, because the swarm may then be the recovered one, with new data.
const READ_RECORD: &str = r#"
id=$(timeout 60 swarmlite config ls --quiet --filter "name=$1") || fail "its manager does not respond: try again"
[ -z "$id" ] || timeout 60 swarmlite config inspect --format '{{json .}}' "$1"
"#;

/// Takes a machine out of a rehearsal, and deletes the volumes that the arguments name.
const END_REHEARSAL: &str = r#"
    swarmlite swarm leave --force >/dev/null || fail "it cannot leave the earlier rehearsal"
    for volume; do
        docker volume inspect "$volume" >/dev/null 2>&1 || continue
        docker ps --all --quiet --filter "volume=$volume" | xargs -r docker rm --force >/dev/null
        docker volume rm "$volume" >/dev/null || fail "cannot delete volume $volume of the earlier rehearsal"
    done
"#;

/// The user's choices.
pub struct Options<'a> {
    /// The text of the recovery file.
    pub file: &'a str,
    /// The ID of the swarm that the file names.
    pub swarm: &'a str,
    /// The beginning of the ID of the backup history.
    pub history: Option<&'a str>,
    /// Whether the swarm is a rehearsal, which runs beside the original.
    pub is_rehearsal: bool,
    /// The interface or address to advertise to other nodes.
    pub advertise_addr: Option<&'a str>,
    /// The treatment of missing firewall rules.
    pub firewall: FirewallMode,
}

/// The new machines, with open connections.
pub struct Machines<'a> {
    options: &'a Options<'a>,
    survey: Survey,
    /// The record, once the state is restored.
    recovery: Option<Recovery>,
}

/// Parses the destinations of the machines, and checks that they suit the options.
pub fn destinations(machines: &[String], options: &Options<'_>) -> Result<Vec<Destination>, CommandError> {
    add::destinations(machines, &options.for_adding(0))
}

/// Returns why the swarm with this record is not the one that the command would create on the machines.
fn mismatch(record: &Recovery, options: &Options<'_>, machines: &[Facts]) -> Option<String> {
    let manager = record.manager.as_ref().map(model::NodeId::as_str);
    if !machines.iter().filter_map(Facts::membership).any(|member| Some(member.node_id.as_str()) == manager) {
        Some("a swarm that was recovered on other machines".to_owned())
    } else if record.is_rehearsal != options.is_rehearsal {
        Some(if record.is_rehearsal { "a rehearsal" } else { "a swarm that is no rehearsal" }.to_owned())
    } else if options.history.is_some_and(|wanted| !record.history.starts_with(wanted)) {
        Some(format!("a swarm that was recovered from the history {}", record.history))
    } else {
        None
    }
}

fn refusal(machine: &Machine, swarm: &str) -> String {
    let advice = "name a new machine, or log in to it and give up that swarm with `swarmlite swarm leave --force`";
    machine.error(format!("it is a member of {swarm}: {advice}")).to_string()
}

async fn read_record(machine: &Machine) -> Result<Option<Recovery>, CommandError> {
    let output = machine.run("read the record of the recovery", READ_RECORD, &[Recovery::CONFIG], b"").await?;
    let config = serde_json::from_slice::<SecretOrConfig>(output.as_bytes()).ok();
    Ok(config.and_then(|config| serde_json::from_slice(&config.spec.data.0).ok()))
}

/// Asks the user for one of the histories, and returns its ID.
async fn ask_for_history(ctx: &dyn Context, choices: &[HistoryChoice]) -> Result<String, CommandError> {
    ctx.warn("The swarm was restored before, and several backup histories continue it:");
    for (number, HistoryChoice { id, description }) in (1..).zip(choices) {
        ctx.warn(&format!("  {number}. {id}  {description}"));
    }
    let answer =
        if ctx.is_interactive() { ctx.ask("Number of the history to recover: ").await? } else { String::new() };
    let chosen = answer.parse::<usize>().ok().and_then(|number| choices.get(number.checked_sub(1)?));
    chosen.map(|choice| choice.id.clone()).ok_or_else(|| CommandError::text("choose a history with --history ID"))
}

// === impl Options ===

impl Options<'_> {
    fn for_adding(&self, managers: usize) -> add::Options<'_> {
        add::Options {
            advertise_addr: self.advertise_addr,
            encryption: Encryption::Auto,
            firewall: self.firewall,
            managers,
            context: None,
            route_nodes: "off",
            ssh_user: None,
            is_recovery: true,
        }
    }
}

// === impl Machines ===

impl<'a> Machines<'a> {
    /// Inspects the machines. Fails if one is in a swarm, unless an earlier run of this command created that swarm.
    pub async fn inspect(
        ctx: &dyn Context,
        destinations: &[Destination],
        source: Source,
        options: &'a Options<'a>,
    ) -> Result<Machines<'a>, CommandError> {
        let survey = Survey::new(ctx, destinations, source, None).await?;
        let mut machines = Machines { options, survey, recovery: None };
        machines.recognize().await.map_err(with_advice(UNCHANGED))?;
        // A rehearsal tests the repository as it is today, so it never continues an earlier one.
        if let Some(earlier) = machines.recovery.take_if(|earlier| earlier.is_rehearsal) {
            let volumes = Vec::from_iter(earlier.volumes.iter().map(|lost| lost.name.as_str()));
            let Survey { machines: all, facts, .. } = &machines.survey;
            // The first machine has the record, which a repetition needs, so it leaves last.
            for (machine, _) in all.iter().zip(facts).rev().filter(|(_, facts)| facts.membership().is_some()) {
                machine.report(ctx, "removing the earlier rehearsal")?;
                machine.run("remove the earlier rehearsal", END_REHEARSAL, &volumes, b"").await?;
            }
            machines.survey.inspect_again(ctx).await?;
        }
        Ok(machines)
    }

    /// Reads the record from the machines' swarm, and checks that no machine is in another.
    async fn recognize(&mut self) -> Result<(), CommandError> {
        let Survey { machines, facts, target, .. } = &self.survey;
        if let Target::Found(index, info) = target
            && info.cluster.as_ref().is_some_and(|cluster| cluster.id == self.options.swarm)
            && let Some(record) = read_record(&machines[*index]).await?
        {
            if let Some(swarm) = mismatch(&record, self.options, facts) {
                return Err(CommandError::text(refusal(&machines[*index], &swarm)));
            }
            self.recovery = Some(record);
        }
        let is_foreign =
            |facts: &Facts| facts.membership().is_some_and(|own| self.recovery.is_none() || !target.includes(own));
        let foreign = machines.iter().zip(facts).filter(|(_, facts)| is_foreign(facts));
        let errors: Vec<String> =
            foreign.map(|(machine, _)| refusal(machine, "a swarm that this command did not create")).collect();
        if errors.is_empty() { Ok(()) } else { Err(CommandError::text(errors.join("\n"))) }
    }

    /// Returns whether an earlier run has restored the state.
    pub fn is_resumed(&self) -> bool {
        self.recovery.is_some()
    }

    /// Checks all machines, and then installs their software. Returns the address that the first one advertises.
    pub async fn set_up(&self, ctx: &dyn Context) -> Result<String, CommandError> {
        let address = self.survey.set_up(ctx, &self.options.for_adding(0)).await?;
        Ok(address.map(|address| address.to_string()).unwrap_or_default())
    }

    /// Restores the swarm's state on the first machine, which then advertises `address`.
    pub async fn restore_state(&mut self, ctx: &dyn Context, address: &str) -> Result<(), CommandError> {
        let restored = async {
            let mut history = self.options.history.map(str::to_owned);
            while let Some(choices) = self.try_restore(ctx, address, history.as_deref()).await? {
                history = Some(ask_for_history(ctx, &choices).await?);
            }
            self.survey.inspect_again(ctx).await?;
            self.recognize().await
        };
        restored.await.map_err(with_advice(RESUMABLE))
    }

    /// Returns the histories if the user has to choose one.
    async fn try_restore(
        &self,
        ctx: &dyn Context,
        address: &str,
        history: Option<&str>,
    ) -> Result<Option<Vec<HistoryChoice>>, CommandError> {
        let machine = &self.survey.machines[0];
        let mut arguments = vec![format!("--advertise-addr={address}")];
        arguments.extend(history.map(|history| format!("--history={history}")));
        arguments.extend(self.options.is_rehearsal.then(|| "--rehearsal".to_owned()));
        arguments.extend(self.survey.facts.iter().map(|facts| format!("--hostname={}", facts.hostname)));
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        machine.report(ctx, "restoring the swarm's state from the repository")?;
        let output =
            machine.run("restore the swarm's state", RECOVER, &arguments, self.options.file.as_bytes()).await?;
        let Some(choices) = output.strip_prefix("choices=") else { return Ok(None) };
        let choices = serde_json::from_slice(choices.as_bytes());
        choices.map(Some).map_err(|error| machine.error(format!("cannot read the list of histories: {error}")))
    }

    /// Returns the record, and the machine through which to manage the swarm.
    pub fn recovery(&self) -> Result<(&Recovery, &Destination), CommandError> {
        let manager = self.survey.target.first_manager().map(|index| &self.survey.machines[index].destination);
        self.recovery.as_ref().zip(manager).ok_or_else(|| {
            CommandError::text(
                "the restored manager does not respond: see `journalctl -u swarmlite` on the first machine",
            )
        })
    }

    /// Joins the other machines to the swarm that `ctx` is connected to. Returns the destinations of the managers.
    pub async fn join(&self, ctx: &dyn Context) -> Result<Vec<Destination>, CommandError> {
        let (recovery, _) = self.recovery()?;
        let time = GoTime::from_unix_ns(recovery.state_time.0).timestamp().strftime("%Y-%m-%dT%H:%M:%SZ");
        ctx.step(&format!("The swarm has its state of {time}, from the backup history {}.", recovery.history))?;
        let options = self.options.for_adding(recovery.managers);
        // The advice of these errors would be that no machine was changed.
        let resumable = |error: CommandError| match error {
            CommandError::Text(text) => CommandError::Text(text.replace(UNCHANGED, RESUMABLE)),
            other => other,
        };
        let plan = self.survey.plan(ctx, &options).await.map_err(resumable)?;
        plan.apply(ctx).await.map_err(resumable)?;
        Ok(plan.managers())
    }

    /// Waits until the services run and their sites answer on the machines.
    pub async fn wait_for_sites(&self, ctx: &dyn Context, data: &Data) -> Result<Sites, CommandError> {
        let expects_failures = !data.failures.is_empty() || !self.recovery()?.0.waiting.is_empty();
        sites::wait(ctx, &self.survey, expects_failures).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_swarm_of_the_same_command_is_resumed() {
        let (own, other) = ("a".repeat(25), "b".repeat(25));
        let member = |id: &str| [Facts::sample(&format!(r#"swarm={{"NodeID":"{id}","LocalNodeState":"active"}}"#))];
        let record = Recovery { manager: own.parse().ok(), history: "abc".into(), ..Recovery::default() };
        for (node, is_rehearsal, history, expected) in [
            (&own, false, None, None),
            (&own, false, Some("ab"), None),
            (&own, false, Some("x"), Some("a swarm that was recovered from the history abc")),
            (&own, true, None, Some("a swarm that is no rehearsal")),
            (&other, false, None, Some("a swarm that was recovered on other machines")),
        ] {
            let (advertise_addr, firewall) = (None, FirewallMode::Ask);
            let options = Options { file: "", swarm: "", history, is_rehearsal, advertise_addr, firewall };
            assert_eq!(mismatch(&record, &options, &member(node)).as_deref(), expected);
        }
    }
}
