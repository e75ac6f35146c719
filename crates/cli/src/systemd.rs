//! Tells systemd that a process is ready or stopping, and asks it whether the host is shutting down.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// How long systemd may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that the daemon needs for the rest of its stop, as in `swarmlite.service`.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the reason why the daemon is asked to stop. If the host shuts down, asks systemd to wait for the handover.
pub(crate) async fn stop_cause() -> node::Stop {
    let query = tokio::process::Command::new("systemctl").arg("is-system-running").kill_on_drop(true).output();
    match tokio::time::timeout(QUERY_TIMEOUT, query).await {
        Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping" => {
            let micros = (node::HANDOVER_TIMEOUT + STOP_TIMEOUT).as_micros();
            notify(sd_notify::NotifyState::ExtendTimeoutUsec(u32::try_from(micros).unwrap_or(u32::MAX)));
            node::Stop::Host
        }
        _ => node::Stop::Daemon,
    }
}

pub(crate) fn notify(state: sd_notify::NotifyState<'_>) {
    let result = match std::env::var_os("NOTIFY_SOCKET") {
        Some(name) if name.as_bytes().starts_with(b"@") => notify_abstract_socket(&name.as_bytes()[1..], &state),
        _ => sd_notify::notify(&[state]),
    };
    // Without systemd, notifying is a no-op and succeeds. Under systemd, a lost notification makes `systemctl start`
    // hang, so log the failure.
    if let Err(error) = result {
        tracing::warn!(%error, "failed to report startup or shutdown to systemd; `systemctl start` may hang");
    }
}

/// Sends a notification to an abstract socket (a name starting with `@`, see sd_notify(3)). The `sd_notify` crate would
/// treat such a name as a file path.
fn notify_abstract_socket(name: &[u8], state: &sd_notify::NotifyState<'_>) -> io::Result<()> {
    let address = SocketAddr::from_abstract_name(name)?;
    UnixDatagram::unbound()?.send_to_addr(state.to_string().as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abstract_socket_is_notified() {
        let name = format!("swarmlite-test-{}", std::process::id());
        let systemd = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        notify_abstract_socket(name.as_bytes(), &sd_notify::NotifyState::Ready).unwrap();
        let mut buffer = [0; 32];
        let length = systemd.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1");
    }
}
