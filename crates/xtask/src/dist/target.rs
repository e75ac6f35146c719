//! The platforms of a release.

/// The version of the release.
pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// All targets of a release.
pub(super) const TARGETS: [Target; 6] = [
    Target { kind: Kind::Daemon, architecture: "x86_64" },
    Target { kind: Kind::Daemon, architecture: "aarch64" },
    Target { kind: Kind::LinuxClient, architecture: "x86_64" },
    Target { kind: Kind::LinuxClient, architecture: "aarch64" },
    Target { kind: Kind::MacClient, architecture: "x86_64" },
    Target { kind: Kind::MacClient, architecture: "aarch64" },
];

/// One binary of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) kind: Kind,
    /// The architecture, as `uname -m` prints it on Linux.
    pub(super) architecture: &'static str,
}

/// The type of a binary: the daemon, or the client for one operating system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The daemon and the CLI, for Linux with glibc. The measured memory use and speed depend on its allocator.
    Daemon,
    /// The client, linked statically with musl.
    LinuxClient,
    /// The client for macOS.
    MacClient,
}

impl Target {
    /// The daemon that runs on this host.
    pub(super) const HOST: Target = Target { kind: Kind::Daemon, architecture: std::env::consts::ARCH };

    /// Returns the name for `--target`.
    pub(super) fn name(self) -> String {
        self.archive_name().replace("swarmlite-", "").replace(&format!("{VERSION}-"), "")
    }

    /// Returns the name of the archive without its extension, which is also the directory in the archive.
    pub(super) fn archive_name(self) -> String {
        let (product, system) = match self.kind {
            Kind::Daemon => ("swarmlite", "linux"),
            Kind::LinuxClient => ("swarmlite-client", "linux"),
            Kind::MacClient => ("swarmlite-client", "macos"),
        };
        format!("{product}-{VERSION}-{}-{system}", self.architecture)
    }

    /// Returns the name of a daemon's Debian package, which the CLI looks for. cargo-deb's own name differs for a
    /// pre-release.
    pub(super) fn deb_name(self) -> String {
        let architecture = if self.architecture == "aarch64" { "arm64" } else { "amd64" };
        format!("swarmlite_{VERSION}-1_{architecture}.deb")
    }

    /// Returns Rust's name of the target.
    pub(super) fn triple(self) -> String {
        let system = match self.kind {
            Kind::Daemon => "unknown-linux-gnu",
            Kind::LinuxClient => "unknown-linux-musl",
            Kind::MacClient => "apple-darwin",
        };
        format!("{}-{system}", self.architecture)
    }

    /// Returns the arguments with which cargo selects the package and its features.
    pub(super) fn package_arguments(self) -> &'static [&'static str] {
        match self.kind {
            Kind::Daemon => &["--locked", "--package", "swarmlite"],
            Kind::LinuxClient | Kind::MacClient => &["--locked", "--package", "swarmlite", "--no-default-features"],
        }
    }
}
