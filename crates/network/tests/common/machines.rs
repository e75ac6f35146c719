//! Test hosts that each run a Docker Engine in their own namespaces. A private bridge (the switch) connects the hosts.
//! Dropping the [`Lab`] removes them.
#![allow(clippy::disallowed_methods)] // the fixture uses real processes and files

use std::fs;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) const IMAGE: &str = "swarmlite-network-test:1";
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Lab {
    pub(crate) machines: Vec<Machine>,
    name: String,
    dir: PathBuf,
}

pub(crate) struct Machine {
    /// The host's address on the switch.
    pub(crate) address: String,
    pub(crate) dir: PathBuf,
    cgroup: String,
    /// The `unshare` process. Its child is the host's init process, whose exit ends all other processes of the host.
    init: Child,
    /// The PID of the host's init process.
    first: u32,
    engine: Option<Child>,
    /// The network driver's listening socket, which the test holds open as systemd would.
    socket: OwnedFd,
    driver: Option<Child>,
}

/// Returns the first requirement of these tests that is missing.
fn missing_requirement() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("root".into());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = |program: &&str| std::env::split_paths(&path).any(|dir| dir.join(program).exists());
    let programs = ["dockerd", "docker", "docker-init", "ip", "nsenter", "unshare", "busybox"];
    programs.into_iter().find(|program| !is_installed(program)).map(|program| format!("the program `{program}`"))
}

pub(crate) fn run(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(format!("{command:?}: {}", text(&output.stderr)))
    }
}

pub(crate) fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(done) => return done,
            Err(error) => assert!(began.elapsed() < WAIT_TIMEOUT, "{what}: {error}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn ip(args: &str) -> Result<String, String> {
    run(Command::new("ip").args(args.split(' ')))
}

// === impl Lab ===

impl Lab {
    /// Starts hosts whose engines are running and have the test image.
    pub(crate) fn new(machines: usize) -> Lab {
        if let Some(missing) = missing_requirement() {
            panic!("this test makes network namespaces and starts Docker Engines in them, and needs {missing}");
        }
        let name = format!("slwt{}", std::process::id());
        let mut lab = Lab { machines: Vec::new(), dir: std::env::temp_dir().join(&name), name };
        let switch = format!("{}-sw", lab.name);
        ip(&format!("netns add {switch}")).unwrap();
        ip(&format!("-n {switch} link add br0 type bridge")).unwrap();
        ip(&format!("-n {switch} link set br0 up")).unwrap();
        for number in 1..=machines {
            let (host, address) = (format!("{}-h{number}", lab.name), format!("192.0.2.{number}"));
            for command in [
                format!("netns add {host}"),
                format!("-n {switch} link add v{number} type veth peer name eth0 netns {host}"),
                format!("-n {switch} link set v{number} master br0 up"),
                format!("-n {host} link set lo up"),
                format!("-n {host} addr add {address}/24 dev eth0"),
                format!("-n {host} link set eth0 up"),
                format!("-n {host} route add default via 192.0.2.254"),
            ] {
                ip(&command).unwrap();
            }
            lab.machines.push(Machine::new(&host, address, lab.dir.join(format!("h{number}"))));
        }
        lab.machines.iter_mut().for_each(Machine::start_engine);
        lab.machines.iter().for_each(Machine::import_image);
        lab
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.machines.clear();
        let names = fs::read_dir("/run/netns").into_iter().flatten().flatten().map(|entry| entry.file_name());
        // Include the hyphen, so that the prefix does not match the similarly named namespaces of other tests.
        let own = format!("{}-", self.name);
        for name in names.filter_map(|name| name.into_string().ok()).filter(|name| name.starts_with(&own)) {
            let _ = ip(&format!("netns del {name}"));
        }
        // The kernel releases a namespace's mounts shortly after its last process exits.
        until("the hosts' files are removed", || match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.to_string()),
            _ => Ok(()),
        });
    }
}

// === impl Machine ===

impl Machine {
    fn new(namespace: &str, address: String, dir: PathBuf) -> Machine {
        fs::create_dir_all(&dir).unwrap();
        // Each host needs its own copy of these directories.
        let script = "for d in /run/netns /run/docker; do mkdir -p $d; mount -t tmpfs none $d; done; \
                      mkdir /run/docker/plugins /run/docker/own; exec docker-init -- sleep infinity";
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{namespace}")).args(["--", "unshare", "-m", "-u", "-i", "-p", "--fork"]);
        command.args(["--kill-child=SIGKILL", "--mount-proc", "--propagation", "private", "sh", "-c", script]);
        let init = command.stdin(Stdio::null()).spawn().unwrap();
        let first = until("the host's init process starts", || child_of(init.id()));
        let root = PathBuf::from(format!("/proc/{first}/root"));
        // Wait for the marker directory `own` rather than for `plugins`. Until the script has made its mounts, `root`
        // shows the real host's `/run/docker`, which may already contain `plugins`.
        until("the host's directories exist", || fs::metadata(root.join("run/docker/own")).map_err(|e| e.to_string()));
        let socket = UnixListener::bind(root.join("run/docker/plugins/swarmlite.sock")).unwrap();
        let cgroup = namespace.to_owned();
        Machine { address, dir, cgroup, init, first, engine: None, socket: socket.into(), driver: None }
    }

    /// Builds a command that runs on this host.
    pub(crate) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["-t", &self.first.to_string(), "-m", "-u", "-i", "-n", "-p", "--"]).arg(program);
        command
    }

    /// Runs `docker` against this host's engine.
    pub(crate) fn docker(&self, args: &str) -> Result<String, String> {
        run(self.docker_command().args(args.split(' ')))
    }

    pub(crate) fn docker_command(&self) -> Command {
        let mut command = Command::new("docker");
        command.arg("-H").arg(self.engine_address());
        command
    }

    pub(crate) fn engine_address(&self) -> String {
        format!("unix://{}", self.dir.join("docker.sock").display())
    }

    pub(crate) fn start_engine(&mut self) {
        let log = fs::File::options().create(true).append(true).open(self.dir.join("engine.log")).unwrap();
        let path = |name: &str| self.dir.join(name).display().to_string();
        let mut command = self.command("dockerd");
        command.args(["--data-root", &path("data"), "--exec-root", &path("exec"), "--pidfile", &path("pid")]);
        command.args(["--host", &self.engine_address(), "--cgroup-parent", &format!("/{}", self.cgroup)]);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.engine = Some(command.spawn().unwrap());
        until("the engine responds", || self.docker("version"));
    }

    pub(crate) fn end_engine(&mut self, signal: &str) {
        stop_process(self.engine.take().unwrap(), signal);
    }

    fn import_image(&self) {
        let script = format!(
            "set -e; mkdir -p image/bin; cp $(command -v busybox) image/bin/; for a in sh ping ping6 nc httpd; do \
             ln -sf busybox image/bin/$a; done; tar -C image -c . | docker -H {} import - {IMAGE}",
            self.engine_address()
        );
        run(Command::new("sh").arg("-c").arg(script).current_dir(&self.dir)).unwrap();
    }

    /// Builds a command that runs one test of the current test binary on the host. The environment variable named by
    /// `variable` holds the host's directory. Standard input is the driver's socket.
    pub(crate) fn this_test(&self, test: &str, variable: &str) -> Command {
        let mut command = self.command(std::env::current_exe().unwrap());
        command.args(["--exact", test, "--include-ignored", "--nocapture"]).env(variable, &self.dir);
        command.stdin(self.socket.try_clone().unwrap());
        command
    }

    /// Starts the host's network driver by running `test` there. The test must act as the driver when it finds the
    /// environment variable named by `variable`.
    pub(crate) fn start_driver(&mut self, test: &str, variable: &str) {
        self.driver = Some(self.this_test(test, variable).spawn().unwrap());
    }

    /// Kills the driver to simulate a crash.
    pub(crate) fn kill_driver(&mut self) {
        stop_process(self.driver.take().unwrap(), "-KILL");
    }

    /// Returns the network namespaces and interfaces that Swarmlite has left on this host.
    pub(crate) fn left(&self) -> Vec<String> {
        let links = run(self.command("ip").args(["-br", "link"])).unwrap();
        let links = links.lines().filter(|line| line.starts_with("slw")).map(str::to_owned);
        let namespaces = fs::read_dir(format!("/proc/{}/root/run/netns", self.first)).unwrap().flatten();
        links.chain(namespaces.map(|entry| entry.file_name().into_string().unwrap())).collect()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = self.init.kill().and_then(|()| self.init.wait());
        for mut child in self.engine.take().into_iter().chain(self.driver.take()) {
            let _ = child.wait();
        }
        let roots = fs::read_dir("/sys/fs/cgroup").into_iter().flatten().flatten().map(|entry| entry.path());
        for root in roots.chain([PathBuf::from("/sys/fs/cgroup")]) {
            remove_cgroup(&root.join(&self.cgroup));
        }
    }
}

/// Returns the socket that [`Machine::this_test`] passed as standard input.
pub(crate) fn driver_socket() -> tokio::net::UnixListener {
    let listener = UnixListener::from(std::io::stdin().as_fd().try_clone_to_owned().unwrap());
    listener.set_nonblocking(true).unwrap();
    tokio::net::UnixListener::from_std(listener).unwrap()
}

/// Signals the process that `nsenter` started, and waits for it to exit.
fn stop_process(mut nsenter: Child, signal: &str) {
    run(Command::new("kill").arg(signal).arg(child_of(nsenter.id()).unwrap().to_string())).unwrap();
    nsenter.wait().unwrap();
}

fn child_of(pid: u32) -> Result<u32, String> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).map_err(|error| error.to_string())?;
    children.split_whitespace().next().and_then(|pid| pid.parse().ok()).ok_or_else(|| format!("{pid} has no child"))
}

/// Removes a cgroup tree, innermost first.
fn remove_cgroup(path: &Path) {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&entry.path());
        }
    }
    let _ = fs::remove_dir(path);
}
