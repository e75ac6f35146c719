//! Makes Redis and Valkey save their data before a backup. By default, they keep up to an hour of writes only in memory.

use super::freeze::Writer;
use crate::docker::DockerEngine;
use crate::{ExecStart, Execs, NewExec};
use futures::StreamExt;
use std::time::Duration;

/// The time that a server has to save.
const SAVE_TIMEOUT: Duration = Duration::from_mins(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum length of a command's output that is read.
const OUTPUT_BYTES_MAX: usize = 256 << 10;

/// A running server, as its process title describes it, such as `redis-server *:6379`.
#[derive(Debug, PartialEq)]
struct Server {
    /// The command line of its client, without the password.
    client: Vec<String>,
}

/// A connection to a server in a container.
struct Client<'a> {
    engine: &'a DockerEngine,
    container: &'a str,
    server: &'a Server,
    password: Option<String>,
}

/// Makes each server in the container write its data to disk, unless its own settings make that unnecessary.
///
/// # Errors
/// Returns the cause and the remedy if one has not.
pub(super) async fn save(engine: &DockerEngine, writer: &Writer) -> Result<(), String> {
    for server in writer.command_lines().iter().filter_map(|title| Server::of(title)) {
        let client = Client { engine, container: &writer.id, server: &server, password: None };
        let saved = tokio::time::timeout(SAVE_TIMEOUT, client.save(&writer.settings)).await;
        saved.unwrap_or_else(|_| Err("it did not finish in time".to_owned())).map_err(|cause| {
            format!(
                "the server in container {} has not saved its keys, so the backup lacks the recent ones: {cause:.200}; give \
                 the service a backup command that saves them",
                writer.name
            )
        })?;
    }
    Ok(())
}

/// Returns the possible passwords in a container's arguments and variables, and the files that may have others.
fn passwords(settings: &[String]) -> (Vec<String>, Vec<String>) {
    let variables = settings.iter().filter_map(|setting| setting.split_once('='));
    let values = variables.filter(|(name, _)| name.contains("PASS") || name.contains("AUTH")).map(|(_, value)| value);
    let words = Vec::from_iter(
        settings.iter().flat_map(|setting| setting.split(|c: char| c.is_whitespace() || "=)".contains(c))),
    );
    let words = Vec::from_iter(words.into_iter().map(|word| word.trim_matches(['"', '\''])));
    let flagged = words.windows(2).filter(|pair| pair[0] == "--requirepass").map(|pair| pair[1]);
    let whole = settings.windows(2).filter(|pair| pair[0] == "--requirepass").map(|pair| pair[1].as_str());
    let files = words.iter().filter(|word| word.ends_with(".conf") || word.starts_with("/run/secrets/"));
    (whole.chain(flagged).chain(values).map(str::to_owned).collect(), files.map(|word| (*word).to_owned()).collect())
}

/// Returns the password in a configuration file or a secret.
fn password_in(file: &str) -> String {
    let configured = file.lines().rev().find_map(|line| line.trim().strip_prefix("requirepass "));
    configured.map_or(file.trim(), |value| value.trim().trim_matches(['"', '\''])).to_owned()
}

impl Server {
    fn of(title: &str) -> Option<Server> {
        let mut words = title.split_whitespace();
        let product = words
            .next()?
            .rsplit('/')
            .next()?
            .strip_suffix("-server")
            .filter(|own| ["redis", "valkey"].contains(own))?;
        let address = match words.next().and_then(|address| address.rsplit_once(':')) {
            _ if title.contains("[sentinel]") => return None,
            Some(("unixsocket", path)) => vec!["-s", path],
            Some(("*" | "0.0.0.0" | "::" | "::*", port)) => vec!["-p", port],
            Some((host, port)) => vec!["-h", host, "-p", port],
            None => Vec::new(),
        };
        let options = address.into_iter().chain(["--raw"]).map(str::to_owned);
        Some(Server { client: [format!("{product}-cli")].into_iter().chain(options).collect() })
    }
}

impl Client<'_> {
    async fn save(mut self, settings: &[String]) -> Result<(), String> {
        let info = self.log_in(settings).await?;
        if info.contains("aof_enabled:1") || info.contains("rdb_changes_since_last_save:0") {
            return Ok(());
        }
        // The user has turned saving off, and a file would bring outdated keys back at the next start.
        if self.send(&["config", "get", "save"]).await?.trim() == "save" {
            return Ok(());
        }
        loop {
            let reply = self.send(&["bgsave"]).await?;
            let info = self.wait_for_save().await?;
            // A save that was already running lacks the latest keys.
            if reply.contains("started") {
                return if info.contains("rdb_last_bgsave_status:ok") {
                    Ok(())
                } else {
                    Err("the save failed; see its log".into())
                };
            } else if !reply.contains("in progress") {
                return Err(reply);
            }
        }
    }

    /// Finds the password, and returns the server's report about its persistence.
    async fn log_in(&mut self, settings: &[String]) -> Result<String, String> {
        let (mut passwords, mut files) = passwords(settings);
        passwords.reverse();
        loop {
            let reply = self.send(&["info", "persistence"]).await?;
            if reply.contains("aof_enabled:") {
                return Ok(reply);
            } else if !["NOAUTH", "WRONGPASS"].iter().any(|error| reply.contains(error)) {
                return Err(reply);
            }
            self.password = Some(match (passwords.pop(), files.last()) {
                (Some(password), _) => password,
                (None, Some(_)) => {
                    password_in(&self.run(["cat".to_owned()].into_iter().chain(files.pop()).collect()).await?)
                }
                (None, None) => return Err("its password is not in the container's command or variables".into()),
            });
        }
    }

    async fn wait_for_save(&self) -> Result<String, String> {
        loop {
            let info = self.send(&["info", "persistence"]).await?;
            if !info.contains("rdb_bgsave_in_progress:1") {
                return Ok(info);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn send(&self, command: &[&str]) -> Result<String, String> {
        self.run(self.server.client.iter().cloned().chain(command.iter().map(|word| (*word).to_owned())).collect())
            .await
    }

    /// Runs a program in the container. With a terminal, its output has no frames.
    async fn run(&self, command: Vec<String>) -> Result<String, String> {
        let env = Vec::from_iter(
            self.password.iter().filter(|own| !own.contains('\0')).map(|own| format!("REDISCLI_AUTH={own}")),
        );
        let new = NewExec { command, env, tty: true, attach_stdout: true, attach_stderr: true, ..NewExec::default() };
        let exec = self.engine.exec_create(self.container, &new).await.map_err(|error| error.to_string())?;
        let started = self.engine.exec_start(&exec, ExecStart { tty: true, ..ExecStart::default() }).await;
        let (mut io, mut output) =
            (started.map_err(|error| error.to_string())?.ok_or("the engine sent no output")?, Vec::new());
        while let Some(Ok(chunk)) = io.output.next().await.filter(|_| output.len() < OUTPUT_BYTES_MAX) {
            output.extend(chunk);
        }
        Ok(String::from_utf8_lossy(&output).replace('\r', "").trim().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_title_leads_to_the_server() {
        for (title, client) in [
            ("redis-server *:6379", "redis-cli -p 6379 --raw"),
            ("/opt/bin/valkey-server 127.0.0.1:7000 [cluster]", "valkey-cli -h 127.0.0.1 -p 7000 --raw"),
            ("redis-server unixsocket:/run/redis.sock", "redis-cli -s /run/redis.sock --raw"),
            ("redis-server *:26379 [sentinel]", ""),
            ("sh -c redis-server", ""),
        ] {
            assert_eq!(Server::of(title).map(|own| own.client.join(" ")).unwrap_or_default(), client, "{title}");
        }
    }

    #[test]
    fn passwords_are_found_where_compose_files_put_them() {
        let find = |settings: &[&str]| passwords(&Vec::from_iter(settings.iter().map(ToString::to_string)));
        assert_eq!(find(&["--requirepass", "a b=="]).0[0], "a b==");
        assert_eq!(find(&["-c", "redis-server --requirepass 'secret'"]).0, ["secret"]);
        assert_eq!(find(&["PATH=/bin", "REDIS_PASSWORD=x=y"]).0, ["x=y"]);
        assert_eq!(
            find(&["/etc/redis.conf", r#"--requirepass "$(cat /run/secrets/key)""#]).1,
            ["/etc/redis.conf", "/run/secrets/key"]
        );
        assert_eq!([password_in("port 1\nrequirepass \"a\"\n"), password_in("b\n")], ["a", "b"]);
    }
}
