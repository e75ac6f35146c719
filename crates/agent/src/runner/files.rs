//! The secrets and configs of a task: put on this machine before its container is made, again before it is started, replaced
//! when they are updated in place, and removed with the end of the task.

use super::{Runner, TaskDirective};
use crate::step::ObservedContainer;
use engine::{ContainerPhase, EngineError, FileMount, FileSetId, HostFile};
use model::{
    ContainerSpec, Data, DependencyFile, DependencyKind, PayloadId, Signal, Task, Template, TemplateContext,
    TemplateValue, Templating, limits,
};
use std::collections::{BTreeMap, BTreeSet};

/// What a task needs of secrets and configs.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct TaskPayloads {
    /// What is here of it.
    data: BTreeMap<PayloadId, Data>,
    /// A manager said that this is all there is.
    complete: bool,
}

/// What a runner knows of its task's files.
#[derive(Debug, Default)]
pub(crate) struct FileState {
    /// The note of what is in place; `None` when it was not looked at.
    written_note: Option<String>,
    /// They were removed.
    removed: bool,
}

// === impl TaskPayloads ===

impl TaskPayloads {
    /// The task's part of what the node has.
    pub(crate) fn for_task(task: &Task, data: &BTreeMap<PayloadId, Data>, synced: bool) -> TaskPayloads {
        let needs = || task.spec.payloads();
        let data = needs().filter_map(|id| data.get(&id).map(|d| (id, d.clone()))).collect();
        let any = task.spec.dependencies().next().is_some();
        TaskPayloads { data, complete: synced && any }
    }
}

/// What is written beside the files: which version each has. It says nothing of what is in them.
fn version_note(task: &Task) -> String {
    task.spec.payloads().map(|p| format!("{p}\n")).collect()
}

/// The signals that say that files changed, from what a note says to what the task has now.
fn signals(before: &str, task: &Task) -> BTreeSet<Signal> {
    let previous: BTreeSet<&str> = before.lines().collect();
    let files = task.spec.dependency_files();
    let changed = files.filter(|f| f.payload().is_some_and(|p| !previous.contains(p.to_string().as_str())));
    changed.filter_map(|f| f.selection.signal.clone()).collect()
}

/// The task's files; `None` while data is on its way. `in_place`: what is there is what it should be.
fn host_files(
    directive: &TaskDirective,
    in_place: bool,
    node: &TemplateContext,
) -> Result<Option<Vec<HostFile>>, EngineError> {
    let mut files = Vec::new();
    for file in directive.task.spec.dependency_files() {
        let content = content(directive, &file, node);
        let data = match content {
            Ok(data) => Some(data),
            Err(ContentError::Missing(_)) if in_place => None,
            Err(ContentError::Missing(payload_name)) if directive.payloads.complete => {
                return Err(EngineError::Rejected(format!("{payload_name} is not there any more")));
            }
            Err(ContentError::Missing(_)) => return Ok(None),
            Err(ContentError::Template(reason)) => {
                return Err(EngineError::Rejected(format!("{}: {reason}", file.describe())));
            }
        };
        let (uid, gid, mode) = (file.target.uid, file.target.gid, file.target.mode.bits());
        files.push(HostFile { path: file.path, uid, gid, mode, data });
    }
    Ok(Some(files))
}

/// Why a file has no content.
enum ContentError {
    /// This data is not here.
    Missing(String),
    /// The template cannot be filled in.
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
            ContentError::Template(format!("the template uses a target that its task has not: {target:?}"))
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
                // The last one counts, as for the container.
                let env = container.iter().flat_map(|c| c.env.iter().rev()).filter_map(|line| line.split_once('='));
                env.filter(|(key, _)| key == name)
                    .map(|(_, value)| value.as_bytes().to_vec())
                    .next()
                    .unwrap_or_default()
            }
            other => node.value(&directive.task, other).map_err(ContentError::Template)?.into_bytes(),
        };
        // A megabyte of templates can ask for a megabyte of data in a hundred thousand places.
        bytes += inserted.len();
        if bytes < end {
            Ok(inserted)
        } else {
            Err(ContentError::Template(format!("filled in, it has {end} bytes or more")))
        }
    })?;
    let bytes = rendered.len();
    Data::of_config(rendered).map_err(|_| {
        ContentError::Template(format!("filled in, it has {bytes} bytes; it must have some, and less than {end}"))
    })
}

// === impl Runner ===

impl Runner {
    fn file_set_id(&self, directive: &TaskDirective) -> Result<FileSetId, EngineError> {
        FileSetId::new(self.context.config.node_id.as_str(), directive.task.id.as_str())
    }

    /// Puts the task's files where they belong, and says what to mount. `None` while data is on its way from a manager.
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
        let Some(contents) = host_files(directive, in_place, &node)? else { return Ok(None) };
        self.files.removed = false;
        let mounts = files.put(&set_id, &contents).await?;
        files.set_note(&set_id, &note).await?;
        self.files.written_note = Some(note);
        Ok(Some(mounts))
    }

    /// Brings the files of a task that runs to the versions that it should have now, and tells the container. Those of a task
    /// that has ended are removed.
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
            // What was removed in the meantime, or is on its way: the container keeps what it has.
            let node = self.node_info(directive).await?;
            let new = match host_files(directive, false, &node) {
                Ok(Some(new)) => new,
                Ok(None) => return Ok(()),
                Err(error) => {
                    tracing::warn!(task = %directive.task.id, "secrets or configs cannot be updated in place: {error}");
                    return Ok(());
                }
            };
            files.put(&set_id, &new).await?;
            for signal in signals(&before, &directive.task) {
                let Some(id) = &self.container else { break };
                tracing::info!(task = %directive.task.id, ?signal, "secrets or configs were updated in place");
                match self.context.engine.signal(id, signal.as_str()).await {
                    // It would refuse again, for as long as the task runs; the file is what it should be.
                    Err(EngineError::Rejected(reason)) => {
                        tracing::warn!(task = %directive.task.id, ?signal, "the container is not told of it: {reason}");
                    }
                    result => result?,
                }
            }
            // Last: an agent that stops in between does it again.
            files.set_note(&set_id, &desired_note).await?;
        }
        self.files.written_note = Some(desired_note);
        Ok(())
    }

    /// Removes the task's files, once.
    pub(crate) async fn remove_files(&mut self, directive: &TaskDirective) -> Result<(), EngineError> {
        if self.files.removed || directive.task.spec.dependencies().next().is_none() {
            return Ok(());
        }
        self.context.engine.files().remove(&self.file_set_id(directive)?).await?;
        self.files = FileState { written_note: None, removed: true };
        Ok(())
    }
}

#[cfg(test)]
mod tests;
