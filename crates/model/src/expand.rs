//! Template expansion in a container's host name, environment values and mounts.

use crate::{ContainerSpec, InvalidTemplate, Template, TemplateValue, limits};
use std::borrow::Cow;

/// An error from expanding a container field. The prefix matches SwarmKit's (template/expand.go).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{context}: {reason}")]
pub struct ExpandError {
    /// The message prefix, which names the field.
    pub context: String,
    /// The cause.
    pub reason: String,
}

const HOSTNAME_FAILED: &str = "expanding hostname failed";

// === impl ContainerSpec ===

impl ContainerSpec {
    /// Returns true if any template references a value that matches the predicate.
    pub fn references_template_value(&self, predicate: impl Fn(&TemplateValue) -> bool) -> bool {
        // A template that fails to parse references nothing.
        let templates =
            self.template_fields().filter(|t| is_template(t)).filter_map(|t| Template::parse(t.as_bytes()).ok());
        templates.into_iter().any(|template| template.values().any(&predicate))
    }

    /// Returns the spec with its templates expanded. `value` looks up each value that a template references.
    ///
    /// # Errors
    /// Fails on the first field that has an invalid template or for which `value` fails.
    pub fn expanded(
        &self,
        value: impl FnMut(&TemplateValue) -> Result<String, String>,
    ) -> Result<Cow<'_, ContainerSpec>, ExpandError> {
        Ok(self.expand_templates(value)?.map_or(Cow::Borrowed(self), Cow::Owned))
    }

    /// Returns the expanded host name.
    ///
    /// # Errors
    /// Fails if the template is invalid or `value` fails.
    pub fn expanded_hostname(
        &self,
        value: impl FnMut(&TemplateValue) -> Result<String, String>,
    ) -> Result<String, ExpandError> {
        let mut hostname = self.hostname.clone();
        expand_field(&mut hostname, HOSTNAME_FAILED, &mut with_size_limit(value))?;
        Ok(hostname)
    }

    /// Expands all templates. Returns `None` if there are none.
    fn expand_templates(
        &self,
        value: impl FnMut(&TemplateValue) -> Result<String, String>,
    ) -> Result<Option<ContainerSpec>, ExpandError> {
        if !self.has_templates() {
            return Ok(None);
        }
        let mut spec = self.clone();
        let value = &mut with_size_limit(value);
        for line in &mut spec.env {
            let Some((name, text)) = line.split_once('=') else { continue };
            // The value may be a password, so errors contain only the variable name.
            let (context, mut text) = (format!("expanding env failed: expanding env {name:?}"), text.to_owned());
            expand_field(&mut text, &context, value)?;
            *line = format!("{name}={text}");
        }
        for mount in &mut spec.mounts {
            let failed = |context: &str| format!("expanding mounts failed: expanding {context}");
            for (context, text) in [("source", &mut mount.source), ("target", &mut mount.target)] {
                let context = failed(&format!("mount {context} {text:?}"));
                expand_field(text, &context, value)?;
            }
            for label in mount.volume_labels.values_mut() {
                expand_field(label, &failed("volume labels"), value)?;
            }
            for option in mount.volume_driver_opts.values_mut() {
                expand_field(option, &failed("volume driver config"), value)?;
            }
        }
        expand_field(&mut spec.hostname, HOSTNAME_FAILED, value)?;
        Ok(Some(spec))
    }

    /// Returns true if any field contains a template.
    pub fn has_templates(&self) -> bool {
        self.template_fields().any(is_template)
    }

    /// Returns the fields that support templates.
    fn template_fields(&self) -> impl Iterator<Item = &str> {
        let env = self.env.iter().filter_map(|line| line.split_once('=')).map(|(_, value)| value);
        let mounts = self.mounts.iter().flat_map(|mount| {
            let maps = mount.volume_labels.values().chain(mount.volume_driver_opts.values());
            [&mount.source, &mount.target].into_iter().chain(maps).map(String::as_str)
        });
        env.chain(mounts).chain([self.hostname.as_str()])
    }
}

/// Wraps `value` so that it fails once its results exceed the total size limit.
fn with_size_limit(
    mut value: impl FnMut(&TemplateValue) -> Result<String, String>,
) -> impl FnMut(&TemplateValue) -> Result<String, String> {
    let mut remaining = limits::EXPANDED_BYTES_MAX;
    move |reference| {
        let text = value(reference)?;
        remaining = remaining.checked_sub(text.len()).ok_or_else(|| {
            format!(
                "the templates in the service's environment variables, mounts and host name expand to more than {} \
                 bytes in total; use fewer or shorter values",
                limits::EXPANDED_BYTES_MAX
            )
        })?;
        Ok(text)
    }
}

fn is_template(text: &str) -> bool {
    text.contains("{{")
}

fn expand_field(
    text: &mut String,
    context: &str,
    value: &mut impl FnMut(&TemplateValue) -> Result<String, String>,
) -> Result<(), ExpandError> {
    if !is_template(text) {
        return Ok(());
    }
    let error = |reason| ExpandError { context: context.to_owned(), reason };
    let template = Template::parse(text.as_bytes()).map_err(|e: InvalidTemplate| error(e.to_string()))?;
    use TemplateValue::{Config, Env, Secret};
    if let Some(reference) = template.values().find(|v| matches!(v, Env(_) | Secret(_) | Config(_))) {
        return Err(error(format!(
            "{{{{{reference}}}}} can only be used in secret and config templates; pass the value to the container as a secret or config"
        )));
    }
    let expanded = template.render(|reference| value(reference).map(String::into_bytes));
    // The template and all values are UTF-8, so the conversion is lossless.
    *text = String::from_utf8_lossy(&expanded.map_err(error)?).into_owned();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mount;

    fn spec(hostname: &str, env: &[&str]) -> ContainerSpec {
        let env = env.iter().map(|line| (*line).to_owned()).collect();
        ContainerSpec { hostname: hostname.to_owned(), env, ..ContainerSpec::default() }
    }

    #[test]
    fn only_template_fields_are_expanded() {
        let mount = Mount {
            source: "data-{{.Task.Slot}}".into(),
            target: "/{{.Node.Hostname}}".into(),
            volume_labels: [("l".to_owned(), "{{.Service.ID}}".to_owned())].into(),
            volume_driver_opts: [("{{.k}}".to_owned(), "{{.Task.ID}}".to_owned())].into(),
            ..Mount::default()
        };
        let mut spec = spec("{{.Service.Name}}-{{.Task.Slot}}", &["A={{.Node.ID}}", "{{.B}}=x", "C"]);
        (spec.mounts, spec.args, spec.dir) = (vec![mount], vec!["{{.Task.ID}}".into()], "/{{.Task.ID}}".into());
        let expanded = spec.expanded(|v| Ok(format!("<{v}>"))).unwrap().into_owned();
        assert_eq!(expanded.hostname, "<.Service.Name>-<.Task.Slot>");
        assert_eq!(expanded.env, ["A=<.Node.ID>", "{{.B}}=x", "C"]);
        let got = &expanded.mounts[0];
        assert_eq!((got.source.as_str(), got.target.as_str()), ("data-<.Task.Slot>", "/<.Node.Hostname>"));
        assert_eq!(got.volume_labels["l"], "<.Service.ID>");
        assert_eq!(got.volume_driver_opts["{{.k}}"], "<.Task.ID>");
        assert_eq!((&expanded.args, &expanded.dir), (&spec.args, &spec.dir));
        assert!(
            spec.references_template_value(|v| *v == TemplateValue::NodeId)
                && !spec.references_template_value(|v| *v == TemplateValue::TaskName)
        );
    }

    #[test]
    fn values_in_any_branch_count_as_referenced() {
        let spec = spec("", &["A={{if eq .Task.Slot \"1\"}}{{.Node.Hostname}}{{end}}"]);
        assert!(spec.references_template_value(|v| *v == TemplateValue::NodeHostname));
        assert!(!spec.references_template_value(|v| *v == TemplateValue::NodeId));
    }

    #[test]
    fn spec_without_templates_is_borrowed() {
        let plain = spec("h", &["A=}}", "B={ {"]);
        let expanded = plain.expanded(|_| Err("unexpected lookup".into())).unwrap();
        assert!(matches!(expanded, Cow::Borrowed(_)));
    }

    #[test]
    fn errors_name_the_field_but_not_its_value() {
        for (bad, prefix) in [
            (spec("{{.Nope}}", &[]), "expanding hostname failed: the template uses {{.Nope}} in line 1"),
            (
                spec("", &["PASSWORD=hunter2{{"]),
                "expanding env failed: expanding env \"PASSWORD\": the template has an unclosed action",
            ),
            (
                spec("", &["A={{secret \"s\"}}"]),
                "expanding env failed: expanding env \"A\": {{secret \"s\"}} can only be used in",
            ),
        ] {
            let error = bad.expanded(|_| Ok(String::new())).unwrap_err().to_string();
            assert!(error.starts_with(prefix) && !error.contains("hunter2"), "{error}");
        }
        let twice = spec("{{.Task.ID}}{{.Task.ID}}", &[]);
        let error = twice.expanded(|_| Ok("x".repeat(limits::EXPANDED_BYTES_MAX / 2 + 1))).unwrap_err();
        assert!(error.to_string().contains("more than 2097152 bytes"), "{error}");
        let error = spec("{{.Service.Labels.x}}", &[]).expanded(|_| Err("no".into())).unwrap_err().to_string();
        assert_eq!(error, "expanding hostname failed: no");
    }
}
