//! The `swarmlite version` command.

use crate::client::API_VERSION;
use crate::context::Context;
use crate::error::CliError;
use crate::format::template::GoTemplate;
use clap::Args;
use docker_api::Version;
use serde_json::json;

/// Arguments of `version`.
#[derive(Args, Debug)]
pub(crate) struct VersionArgs {
    /// Format output using a custom template: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
}

/// Prints the client and server versions. The client version is printed even if the daemon is unreachable.
pub(crate) async fn run(ctx: &Context, args: VersionArgs) -> Result<(), CliError> {
    let template = match args.format.as_deref() {
        None | Some("" | "json") => None,
        Some(format) => Some(GoTemplate::new(format)?),
    };
    let server = ctx.client.get::<Version>("/version", &[]).await;
    let os = go_os(std::env::consts::OS);
    let arch = go_arch(std::env::consts::ARCH);
    if args.format.as_deref().is_some_and(|f| !f.is_empty()) {
        let client = json!({"Version": env!("CARGO_PKG_VERSION"), "ApiVersion": API_VERSION, "Os": os, "Arch": arch});
        let data = json!({"Client": client, "Server": server.as_ref().ok()});
        match template {
            Some(template) => ctx.line(template.render(&data)?)?,
            None => ctx.line(crate::format::json::compact(&data))?,
        }
        return server.map(drop).map_err(Into::into);
    }
    let version = env!("CARGO_PKG_VERSION");
    ctx.line(format!("Client: Swarmlite\n Version:           {version}\n API version:       {API_VERSION}\n OS/Arch:           {os}/{arch}"))?;
    let server = server?;
    ctx.line(format!("\nServer: {}", name_of(&server)))?;
    ctx.out(&server_text(&server))
}

fn name_of(server: &Version) -> &str {
    if server.platform.name.is_empty() { "Swarmlite" } else { &server.platform.name }
}

fn server_text(server: &Version) -> String {
    // `server.version` holds the Docker Engine version, as Docker clients expect. Swarmlite's version is in
    // `components`.
    let component = server.components.iter().find(|c| c.name == "Swarmlite");
    let version = component.map_or(&server.version, |c| &c.version);
    let mut out = format!(
        " Swarmlite:\n  Version:          {version}\n  API version:      {} (minimum version {})\n  OS/Arch:          {}/{}\n",
        server.api_version, server.min_api_version, server.os, server.arch
    );
    for part in server.components.iter().filter(|c| c.name != "Swarmlite") {
        out.push_str(&format!(" {}:\n  Version:          {}\n", part.name, part.version));
        if let Some(api) = part.details.get("ApiVersion") {
            out.push_str(&format!("  API version:      {api}\n"));
        }
    }
    out
}

/// Returns Go's name for an operating system, which Docker also uses.
fn go_os(os: &str) -> &str {
    if os == "macos" { "darwin" } else { os }
}

/// Returns Go's name for an architecture, which Docker also uses.
fn go_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platforms_have_the_names_that_docker_uses() {
        assert_eq!((go_os("macos"), go_arch("aarch64")), ("darwin", "arm64"));
        assert_eq!((go_os("linux"), go_arch("x86_64")), ("linux", "amd64"));
    }

    #[test]
    fn server_section_shows_the_swarmlite_version() {
        let components = json!([{"Name": "Swarmlite", "Version": "0.1.0"}, {"Name": "Engine", "Version": "28.5.2"}]);
        let server = serde_json::from_value(json!({"Version": "28.5.2", "Components": components})).unwrap();
        let text = server_text(&server);
        assert!(text.starts_with(" Swarmlite:\n  Version:          0.1.0\n"), "{text}");
        assert!(text.ends_with(" Engine:\n  Version:          28.5.2\n"), "{text}");
    }
}
