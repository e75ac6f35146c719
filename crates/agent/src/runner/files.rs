//! Manages a task's secret and config files. The files are written before the container is created, and again before it
//! starts. An in-place update replaces them while the container runs. They are removed when the task ends.

use super::{Runner, TaskDirective};
use crate::step::ObservedContainer;
use engine::{ContainerPhase, EngineError, FileMount, FileSetId, HostFile};
use model::{
    ContainerSpec, Data, DependencyFile, DependencyKind, PayloadId, Signal, Task, Template, TemplateContext,
    TemplateValue, Templating, limits,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The secret and config payloads that a task needs. A payload is the data of one version of a secret or config.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct TaskPayloads {
    /// The payloads that the node has.
    pub(super) data: BTreeMap<PayloadId, Data>,
    /// Whether a manager has confirmed that no more payloads are coming.
    pub(super) complete: bool,
}

/// A runner's record of its task's files.
#[derive(Debug, Default)]
pub(crate) struct FileState {
    /// The secret and config versions in the files on the host (see `version_note`). `None` if the files have not been
    /// checked.
    written_note: Option<String>,
    /// Whether the files were removed.
    removed: bool,
}

// === impl TaskPayloads ===

impl TaskPayloads {
    /// Selects the task's payloads from those of the node.
    pub(crate) fn for_task(task: &Task, data: &BTreeMap<PayloadId, Data>, synced: bool) -> TaskPayloads {
        let needs = || task.spec.payloads();
        let data = needs().filter_map(|id| data.get(&id).map(|d| (id, d.clone()))).collect::<BTreeMap<_, _>>();
        let any = task.spec.dependencies().next().is_some();
        TaskPayloads { data, complete: synced && any }
    }
}

/// Returns the version note: a text that is stored with the task's files and lists the version of each secret and
/// config. It reveals nothing about the files' content.
fn version_note(task: &Task) -> String {
    task.spec.payloads().map(|p| format!("{p}\n")).collect()
}

/// Returns the signals to send to the container for its changed files. `before` is the previous version note.
fn signals(before: &str, task: &Task) -> BTreeSet<Signal> {
    let previous: BTreeSet<&str> = before.lines().collect();
    let files = task.spec.dependency_files();
    let changed = files.filter(|f| f.payload().is_some_and(|p| !previous.contains(p.to_string().as_str())));
    changed.filter_map(|f| f.selection.signal.clone()).collect()
}

/// Builds the task's files, or returns `None` while a payload is still pending. If `in_place` is true, the files on the
/// host are already current, so no payload is required. In that case, a file whose payload is missing is returned
/// without data.
fn host_files(
    directive: &TaskDirective,
    in_place: bool,
    node: &TemplateContext,
) -> Result<Option<Vec<HostFile>>, EngineError> {
    let mut files = Vec::new();
    for file in directive.task.spec.dependency_files() {
        if directive.task.spec.container().is_some_and(|container| container.delivery_mount(&file).is_some()) {
            continue;
        }
        let content = content(directive, &file, node);
        let data = match content {
            Ok(data) => Some(data),
            Err(ContentError::Missing(_)) if in_place => None,
            Err(ContentError::Missing(payload_name)) if directive.payloads.complete => {
                return Err(EngineError::Rejected(format!("{payload_name} no longer exists")));
            }
            Err(ContentError::Missing(_)) => return Ok(None),
            Err(ContentError::Template(reason)) => {
                return Err(EngineError::Rejected(format!("{}: {reason}", file.describe())));
            }
        };
        let (uid, gid, mode) = (file.target.uid, file.target.gid, file.target.mode.bits());
        files.push(HostFile { path: file.path, uid, gid, mode, is_directory: file.target.is_directory, data });
    }
    Ok(Some(files))
}

/// The reason why a file's content cannot be produced.
enum ContentError {
    /// The node does not have this payload.
    Missing(String),
    /// The template cannot be rendered.
    Template(String),
}

fn content(directive: &TaskDirective, file: &DependencyFile<'_>, node: &TemplateContext) -> Result<Data, ContentError> {
    let raw = |file: &DependencyFile<'_>| {
        let data = file.payload().and_then(|id| directive.payloads.data.get(&id));
        data.ok_or_else(|| ContentError::Missing(format!("{} ({})", file.describe(), file.id)))
    };
    let data = raw(file)?;
    let Some(Templating::Golang) = file.selection.templating else { return Ok(data.clone()) };
    let template = Template::parse(data.expose()).map_err(|e| ContentError::Template(e.to_string()))?;
    let named = |target: &str, kind: DependencyKind| {
        let mut files = directive.task.spec.dependency_files();
        let found = files.find(|f| f.id.kind() == kind && f.target.path.as_str() == target);
        found.ok_or_else(|| {
            ContentError::Template(format!(
                "the template refers to {target:?}, which is not a {} target of the task",
                kind.as_str()
            ))
        })
    };
    let end = limits::CONFIG_BYTES_LIMIT;
    let mut bytes = 0;
    let container = directive.task.spec.container().map(|c| node.expand(&directive.task, c)).transpose();
    let container = container.map_err(|e| ContentError::Template(e.to_string()))?;
    let rendered = template.render(|value| {
        let inserted = match value {
            TemplateValue::Secret(t) => raw(&named(t, DependencyKind::Secret)?)?.expose().to_vec(),
            TemplateValue::Config(t) => raw(&named(t, DependencyKind::Config)?)?.expose().to_vec(),
            TemplateValue::Env(name) => {
                // The last definition wins, as in the container.
                let env = container.iter().flat_map(|c| c.env.iter().rev()).filter_map(|line| line.split_once('='));
                env.filter(|(key, _)| key == name)
                    .map(|(_, value)| value.as_bytes().to_vec())
                    .next()
                    .unwrap_or_default()
            }
            other => node.value(&directive.task, other).map_err(ContentError::Template)?.into_bytes(),
        };
        // Check the size while rendering, before the output exhausts memory. For example, a 1 MB template can contain
        // 100,000 expressions that each insert 1 MB of data.
        bytes += inserted.len();
        if bytes < end {
            Ok(inserted)
        } else {
            Err(ContentError::Template(format!("the rendered template is too large ({end} bytes or more)")))
        }
    })?;
    let bytes = rendered.len();
    Data::of_config(rendered).map_err(|_| {
        ContentError::Template(format!(
            "the rendered template has {bytes} bytes; it must be nonempty and smaller than {end} bytes"
        ))
    })
}

// === impl Runner ===

impl Runner {
    /// A resumed container mounts the files of the task that created it.
    pub(super) fn file_set_id(&self, directive: &TaskDirective) -> Result<FileSetId, EngineError> {
        let owner = self.status.resumption().map_or(&directive.task.id, |resumption| &resumption.creator);
        FileSetId::new(self.context.config.node_id.as_str(), owner.as_str())
    }

    /// Writes the task's files and returns their mounts, or `None` while a payload is still pending.
    pub(crate) async fn write_files(
        &mut self,
        directive: &TaskDirective,
    ) -> Result<Option<Vec<FileMount>>, EngineError> {
        if directive.task.spec.dependencies().next().is_none() {
            return Ok(Some(Vec::new()));
        }
        let container = directive.task.spec.container();
        container.map_or(Ok(()), ContainerSpec::check_targets).map_err(|e| EngineError::Rejected(e.to_string()))?;
        let (files, set_id, note) =
            (self.context.engine.files(), self.file_set_id(directive)?, version_note(&directive.task));
        let in_place = files.note(&set_id).await?.as_ref() == Some(&note);
        let node = self.node_info(directive).await?;
        let Some(mut contents) = host_files(directive, in_place, &node)? else { return Ok(None) };
        for data in contents.iter_mut().filter(|file| file.is_directory && !in_place).flat_map(|file| &mut file.data) {
            *data = crate::images::archive(&self.context, data).await?;
        }
        self.files.removed = false;
        let mounts = files.put(&set_id, &contents).await?;
        files.set_note(&set_id, &note).await?;
        self.files.written_note = Some(note);
        Ok(Some(mounts))
    }

    /// Delivers the project's files into the task's volumes. Waits and returns false while a payload is still pending.
    pub(super) async fn deliver_files(&mut self, directive: &TaskDirective) -> Result<bool, EngineError> {
        let Some(container) = directive.task.spec.container() else { return Ok(true) };
        for file in container.dependency_files() {
            let Some(mount) = container.delivery_mount(&file) else { continue };
            let failed =
                |cause: &str| format!("cannot write {} into volume {}: {cause}", file.describe(), mount.source);
            let Some(archive) = file.payload().and_then(|id| directive.payloads.data.get(&id)) else {
                if directive.payloads.complete {
                    return Err(EngineError::Rejected(failed("the config no longer exists")));
                }
                self.wait().await;
                return Ok(false);
            };
            let volume = mount.source.parse().map_err(|_| EngineError::Rejected(failed("its name is not fixed")))?;
            let archive = &crate::images::archive(&self.context, archive).await?;
            // The successor of a stopped task may already have delivered newer files.
            if !self.directives.borrow().goal.is_live() {
                return Ok(false);
            }
            self.context.engine.volume_deliver(&volume, archive).await.map_err(|error| match error.retryable {
                true => EngineError::Failed(failed(&error.message)),
                false => EngineError::Rejected(failed(&error.message)),
            })?;
        }
        Ok(true)
    }

    /// Updates a running task's files to their current versions and signals the container. Removes the files of a task
    /// that has ended.
    pub(crate) async fn refresh_files(&mut self, directive: &TaskDirective) -> Result<(), EngineError> {
        if directive.task.spec.dependencies().next().is_none() {
            return Ok(());
        }
        let is_running = matches!(&self.observed, ObservedContainer::Present(c) if c.phase == ContainerPhase::Running);
        if self.status.state.is_terminal() && !is_running {
            return self.remove_files(directive).await;
        }
        let desired_note = version_note(&directive.task);
        if !is_running || !directive.goal.is_live() || self.files.written_note.as_ref() == Some(&desired_note) {
            return Ok(());
        }
        let (files, set_id) = (self.context.engine.files(), self.file_set_id(directive)?);
        let before = files.note(&set_id).await?.unwrap_or_default();
        if before != desired_note {
            // If a payload was deleted or is still pending, the container keeps its current files.
            let node = self.node_info(directive).await?;
            let new = match host_files(directive, false, &node) {
                Ok(Some(new)) => new,
                Ok(None) => return Ok(()),
                Err(error) => {
                    tracing::warn!(task = %directive.task.id, "failed to update secrets or configs in place: {error}");
                    return Ok(());
                }
            };
            files.put(&set_id, &new).await?;
            for signal in signals(&before, &directive.task) {
                let Some(id) = &self.container else { break };
                tracing::info!(task = %directive.task.id, ?signal, "signaling the container \
                    because its secrets or configs were updated in place");
                match self.context.engine.signal(id, signal.as_str()).await {
                    // Do not retry: the engine would reject the signal for as long as the task runs, and the files have
                    // already been updated.
                    Err(EngineError::Rejected(reason)) => {
                        tracing::warn!(task = %directive.task.id, ?signal, "failed to signal the container \
                            after its secrets or configs were updated in place: {reason}");
                    }
                    result => result?,
                }
            }
            // Write the version note last. If the agent stops before this point, the old note makes it repeat the
            // update after a restart.
            files.set_note(&set_id, &desired_note).await?;
        }
        self.files.written_note = Some(desired_note);
        Ok(())
    }

    /// Removes the task's files, unless they were already removed.
    pub(crate) async fn remove_files(&mut self, directive: &TaskDirective) -> Result<(), EngineError> {
        if self.files.removed || directive.task.spec.dependencies().next().is_none() {
            return Ok(());
        }
        let context = Arc::clone(&self.context);
        let _no_handover = context.handover.write().await;
        if !self.has_passed_on(&directive.task) {
            context.engine.files().remove(&self.file_set_id(directive)?).await?;
        }
        self.files = FileState { written_note: None, removed: true };
        Ok(())
    }
}

#[cfg(test)]
mod tests;
