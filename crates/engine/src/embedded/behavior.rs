//! The embedded engine only simulates containers. This module derives a container's behavior from its image name.
//!
//! | Image | Behavior |
//! |---|---|
//! | `fail:pull` | The image is missing and cannot be pulled |
//! | `fail:create` | Creation is permanently rejected |
//! | `fail:start` | Starting fails |
//! | `fail:health` | Becomes unhealthy instead of healthy |
//! | `exit:CODE` or `exit:CODE:MS` | Exits with that code after 1 s, or after `MS` milliseconds |
//! | `http:STATUS` | Listens on port 80, and responds with that status |
//! | `slow:MS` | The pull takes `MS` milliseconds |
//! | `stubborn` or `stubborn:…` | Ignores the stop signal and is killed, with code 137 |
//! | `lines:N` | Prints N lines at startup (at most [`MAX_LINES`]) |
//! | `volume` or `volume:…` | The image declares a volume at `/data` |
//! | anything else | Runs until it is stopped, then exits with code 0 |
//!
//! A container with a health check becomes healthy [`HEALTH_DELAY`] after it starts. By default a container prints two
//! lines at startup and one at exit. The registry, path and digest of a reference are ignored.

use model::ImageReference;
use std::time::Duration;

/// Time from start to the first result of a health check.
pub const HEALTH_DELAY: Duration = Duration::from_secs(1);
/// Time a well-behaved container takes to stop.
pub const STOP_DELAY: Duration = Duration::from_millis(30);
/// The limit for `N` in `lines:N`.
pub const MAX_LINES: u64 = 1000;

/// The simulated behavior of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Behavior {
    /// The image exists neither locally nor in a registry.
    pub image_missing: bool,
    /// Creating the container is rejected.
    pub create_fails: bool,
    /// Starting it fails.
    pub start_fails: bool,
    /// Its health check fails.
    pub unhealthy: bool,
    /// The delay and exit code, if the container exits on its own.
    pub exits: Option<(Duration, i64)>,
    /// The status with which it responds to HTTP requests, if it is a web server.
    pub http_status: Option<u16>,
    /// Ignores the stop signal.
    pub ignores_stop: bool,
    /// Time to pull its image.
    pub pull_duration: Duration,
    /// Lines printed at the start.
    pub lines: u64,
    /// The path at which the image declares a volume.
    pub volume: Option<&'static str>,
}

// === impl Behavior ===

impl Behavior {
    /// Returns the behavior of containers of this image.
    pub fn for_image(image: &str) -> Behavior {
        let image = ImageReference::new(image).without_digest();
        let image = image.rsplit('/').next().unwrap_or(image);
        let mut parts = image.split(':');
        let (name, first, second) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default(), parts.next());
        let ms = |s: &str| s.parse().ok().map(Duration::from_millis);
        let fails = |operation: &str| name == "fail" && first == operation;
        Behavior {
            image_missing: fails("pull"),
            create_fails: fails("create"),
            start_fails: fails("start"),
            unhealthy: fails("health"),
            exits: (name == "exit")
                .then(|| (second.and_then(ms).unwrap_or(Duration::from_secs(1)), first.parse().unwrap_or(1))),
            http_status: first.parse().ok().filter(|_| name == "http"),
            ignores_stop: name == "stubborn",
            volume: (name == "volume").then_some("/data"),
            pull_duration: (name == "slow").then(|| ms(first)).flatten().unwrap_or(Duration::from_millis(20)),
            lines: if name == "lines" { first.parse().unwrap_or(2).min(MAX_LINES) } else { 2 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_name_selects_behavior() {
        let plain = Behavior::for_image("web:1");
        assert_eq!(plain, Behavior::for_image("registry:5000/team/web@sha256:00"));
        assert_eq!(plain.exits, None);
        assert!(Behavior::for_image("fail:pull").image_missing && Behavior::for_image("x/fail:create").create_fails);
        assert!(Behavior::for_image("fail:start").start_fails && Behavior::for_image("fail:health").unhealthy);
        assert_eq!(Behavior::for_image("exit:3").exits, Some((Duration::from_secs(1), 3)));
        assert_eq!(Behavior::for_image("exit:0:250").exits, Some((Duration::from_millis(250), 0)));
        assert_eq!(Behavior::for_image("exit:x:y").exits, Some((Duration::from_secs(1), 1)));
        assert_eq!(Behavior::for_image("slow:5000").pull_duration, Duration::from_secs(5));
        assert!(Behavior::for_image("stubborn").ignores_stop);
        assert_eq!(Behavior::for_image("lines:99999999").lines, MAX_LINES);
    }
}
