//! Saves a scenario with its commands and logs.

use crate::options::Options;
use crate::run::Report;
use crate::scenario::Scenario;
use swarmlite_tests::Outcome;

/// Saves a scenario with its commands and logs, in place of an earlier one of the same seed. Returns a description.
pub(crate) fn save(
    options: &Options,
    seed: u64,
    scenario: &Scenario,
    report: &Report,
    logs: &[(String, String)],
) -> Outcome<String> {
    let dir = options.output.join(seed.to_string());
    let failed = |error: std::io::Error| format!("failed to write to {}: {error}", dir.display());
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).map_err(failed)?;
    let finding = report.finding.as_ref().map(ToString::to_string).unwrap_or("nothing found".into());
    let engine = match &options.engine {
        engine if engine.is_embedded => " --embedded",
        engine if engine.args.is_empty() => "",
        _ => " --newer-engine",
    };
    let finding = format!(
        "{finding}\n\nTo run it again:\ncargo xtask explore --binary {}{engine} --replay {}/scenario.json\n",
        swarmlite_tests::node::binary().display(),
        dir.display()
    );
    let (size, script) = (scenario.size, report.shell.script.join("\n"));
    let script = format!(
        "# Managers: {}, workers: {}. Set each node's variable to its API address.\n{script}\n",
        size.managers, size.workers
    );
    let json = serde_json::to_string_pretty(scenario).map_err(|error| error.to_string())?;
    let files = [
        ("scenario.json", &json),
        ("commands.sh", &script),
        ("output.txt", &report.shell.log),
        ("finding.txt", &finding),
    ];
    for (name, text) in files {
        std::fs::write(dir.join(name), text).map_err(failed)?;
    }
    for (node, log) in logs {
        std::fs::write(dir.join(format!("{node}.log")), log).map_err(failed)?;
    }
    Ok(format!("{script}\n{finding}"))
}
