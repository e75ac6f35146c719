//! Tests of the rules as data.

use super::evidence::{Guess, NodeCopy};
use super::*;

/// Returns the evidence that has these facts, and no others.
fn evidence(facts: &str) -> Evidence {
    let mut source = Evidence::default();
    let Evidence { line, local, git, node, running, nesting, swarm } = &mut source;
    (line.is_writable, running.is_new, swarm.is_compose) = (true, true, true);
    for fact in facts.split_whitespace() {
        let text = Some(fact.to_owned());
        match fact {
            "stack-deploy" => swarm.is_compose = false,
            ":ro" => line.is_writable = false,
            ":rw" => line.needs_writes = true,
            "bind-options" => line.has_bind_options = true,
            "home" => line.is_in_home = true,
            ".env" => line.is_env_file = true,
            "/etc" => (line.is_at_settings, line.is_at_system_path) = (true, true),
            "file" => (local.exists, local.is_file, local.is_text_file) = (true, true, true),
            "binary-file" => (local.exists, local.is_file) = (true, true),
            "absent-file" => local.is_file = true,
            "empty-file" => (local.exists, local.is_file, local.is_empty_file) = (true, true, true),
            "directory" => (local.exists, local.has_files) = (true, true),
            "key" => local.has_key = true,
            "certificate" => local.has_certificate = true,
            "web-root" => (line.is_at_web_root, line.is_at_system_path) = (true, true),
            "replicas" => line.is_spread = true,
            "global" => (line.is_spread, line.needs_separate_copies) = (true, true),
            "ignore-rules" => git.has_ignore_rules = true,
            "filled-template" => git.has_filled_templates = true,
            "old-engine" => (swarm.lacks_subpaths, local.needs_subpath) = (true, local.is_file),
            "like-configuration" => local.guess = Guess::Configuration,
            "like-neither" => local.guess = Guess::Unclear(String::new()),
            "untracked" => git.is_present = true,
            "ignored" => (git.is_present, git.is_ignored, git.has_ignore_rules) = (true, true, true),
            "tracked" => (git.is_present, git.is_tracked, git.has_files_for_volume) = (true, true, true),
            "on-node" => *node = Some(NodeCopy { is_file: local.is_file, has_data: true, ..NodeCopy::default() }),
            "same-path" => swarm.has_same_path = true,
            "clean" => node.as_mut().unwrap().is_clean = true,
            "from-laptop" => line.absolute = fact.to_owned(),
            "silent" => (swarm.silent_node, swarm.silent_project_node) = (text.clone(), text),
            "was-volume" => (running.is_new, running.is_volume) = (false, true),
            "was-sent" => (running.is_new, running.is_sent, running.may_be_empty_file) = (false, true, true),
            "was-bound" => (running.is_new, running.bind) = (false, text),
            "was-another-path" => (running.is_new, running.bind_at_target) = (false, text),
            "in-volume" => nesting.existing_volume = text,
            "in-new-volume" => nesting.is_in_planned_volume = true,
            "in-bind" => nesting.path_in_bind = text,
            _ => panic!("unknown fact {fact}"),
        }
    }
    source
}

/// Facts, the rule that decides, and its result.
const EXAMPLES: &[(&str, &str, &str)] = &[
    ("was-volume tracked directory /etc", "kept-volume", "volume with tracked files"),
    ("was-bound tracked file :ro on-node clean", "other-checkout", "tracked files"),
    ("was-bound tracked file on-node clean", "kept-bind", "bind"),
    ("was-another-path", "replaced-bind", "error"),
    ("was-sent directory like-configuration", "kept-config", "all files"),
    ("silent", "silent-node", "error"),
    ("home absent-file", "home-file", "error"),
    ("bind-options tracked file :ro", "bind-option", "bind"),
    ("was-sent file like-neither", "kept-config", "all files"),
    ("was-sent directory like-neither", "kept-config", "error"),
    ("tracked directory :ro", "read-only", "tracked files"),
    ("ignored directory :ro", "read-only", "all files"),
    ("untracked directory key :ro", "read-only", "error"),
    ("directory key :ro", "read-only", "all files"),
    ("absent-file :ro", "read-only", "error"),
    ("tracked file on-node clean", "text-file", "tracked files"),
    ("ignored file", "text-file", "all files"),
    ("file /etc", "text-file", "all files"),
    ("file /etc on-node clean from-laptop", "text-file", "all files"),
    ("file key", "text-file", "error"),
    ("untracked file .env", "text-file", "error"),
    ("tracked directory /etc", "configuration", "tracked files"),
    ("tracked binary-file /etc", "configuration", "tracked files"),
    ("tracked directory replicas", "configuration", "tracked files"),
    ("tracked directory ignore-rules filled-template", "configuration", "tracked files"),
    ("directory /etc", "configuration", "all files"),
    ("ignored directory web-root", "configuration", "all files"),
    ("tracked file /etc on-node", "node-path", "bind"),
    ("file /etc on-node clean", "node-path", "bind"),
    ("file /etc certificate on-node clean from-laptop", "node-path", "bind"),
    ("binary-file on-node old-engine", "node-path", "bind"),
    ("file :ro on-node", "node-path", "bind"),
    ("ignored :ro on-node", "node-path", "bind"),
    ("global on-node", "node-path", "bind"),
    ("replicas on-node", "node-data", "volume"),
    ("file on-node clean from-laptop", "node-data", "volume"),
    ("binary-file on-node", "node-data", "volume"),
    ("file /etc :rw on-node", "node-data", "volume"),
    ("directory /etc on-node clean", "node-data", "volume"),
    ("tracked directory /etc on-node", "node-data", "volume with tracked files"),
    ("absent-file /etc", "missing-file", "error"),
    ("directory like-configuration", "no-sign-of-data", "all files"),
    ("untracked directory like-configuration", "no-sign-of-data", "all files"),
    ("tracked binary-file like-configuration", "no-sign-of-data", "tracked files"),
    ("directory", "no-git", "error"),
    ("ignored directory like-configuration", "data", "volume"),
    ("tracked directory like-configuration", "data", "volume with tracked files"),
    ("", "data", "volume"),
    ("/etc", "data", "volume"),
    ("absent-file", "data", "volume"),
    ("empty-file /etc", "data", "volume"),
    ("binary-file", "data", "volume"),
    ("binary-file old-engine", "data", "error"),
    ("ignored binary-file /etc", "data", "volume"),
    ("ignored directory /etc", "data", "volume"),
    ("untracked directory", "data", "volume"),
    ("untracked file key :rw", "data", "error"),
    ("tracked binary-file", "data", "volume with tracked files"),
    ("tracked directory", "data", "volume with tracked files"),
    ("tracked directory /etc :rw", "data", "volume with tracked files"),
    ("tracked directory /etc ignore-rules", "data", "volume with tracked files"),
    ("in-volume", "inside-volume", "part"),
    ("in-new-volume :ro", "inside-new-volume", "volume"),
    ("in-bind", "inside-bind", "bind"),
    ("stack-deploy was-volume tracked directory", "kept-volume", "volume"),
    ("stack-deploy same-path", "same-path", "bind"),
    ("stack-deploy was-another-path", "replaced-bind", "error"),
    ("stack-deploy was-sent empty-file like-neither", "kept-empty-file", "all files"),
    ("stack-deploy tracked file :ro like-configuration", "read-only", "all files"),
    ("stack-deploy file like-configuration", "no-sign-of-data", "all files"),
    ("stack-deploy file like-configuration :rw", "no-sign-of-data", "error"),
    ("stack-deploy", "no-files", "volume"),
    ("stack-deploy silent", "no-files", "error"),
    ("stack-deploy directory like-neither", "unclear", "error"),
];

// Promise: relative-mounts
#[test]
fn first_matching_rule_decides() {
    for (facts, expected_rule, expected) in EXAMPLES {
        let (rule, outcome) = apply(&evidence(facts));
        let result = match outcome {
            Ok(Plan::Bind(_)) => "bind",
            Ok(Plan::Send { is_tracked: true }) => "tracked files",
            Ok(Plan::Send { is_tracked: false }) => "all files",
            Ok(Plan::Volume { is_tracked: true }) => "volume with tracked files",
            Ok(Plan::Volume { is_tracked: false }) => "volume",
            Ok(Plan::Part(_)) => "part",
            Err(_) => "error",
        };
        assert_eq!((rule, result), (*expected_rule, *expected), "{facts}");
    }
}

#[test]
fn every_rule_matches_an_example() {
    for (rules, is_compose) in [(DEPLOY, true), (NESTED, true), (STACK_DEPLOY, false)] {
        let sources = EXAMPLES.iter().map(|(facts, ..)| evidence(facts)).filter(|e| e.swarm.is_compose == is_compose);
        let matched = Vec::from_iter(sources.map(|source| apply(&source).0));
        for (name, _) in rules {
            assert!(matched.contains(name), "rule {name} decides about no example: add one, or delete the rule");
        }
    }
}
