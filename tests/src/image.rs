//! Builds the test images offline. Each contains one static binary, such as the one compiled from `tests/image/web.rs`.

use crate::Outcome;
use crate::http::{ApiClient, percent_encode};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// A web server that responds with `web 1`. No registry listens on `localhost`, so pulling this image fails
/// immediately, even offline. The node then uses the locally imported image.
pub const WEB_1: &str = "localhost/swarmlite-web:1";
/// The same web server, responding with `web 2`.
pub const WEB_2: &str = "localhost/swarmlite-web:2";
/// The load generator for network benchmarks (`tests/image/load.rs`).
pub const LOAD: &str = "localhost/swarmlite-load:1";
/// The application of the generated scenarios (`tests/image/app.rs`).
pub const APP: &str = "localhost/swarmlite-app:1";
/// The same application, in an image that declares `/data` as a volume.
pub const APP_WITH_VOLUME: &str = "localhost/swarmlite-app:volume";
/// An image without programs, for a container that mounts the host's `/usr` as in [`HOST_USR`].
pub const HOST_PROGRAMS: &str = "localhost/swarmlite-host:1";
/// The mount that gives a container the programs that are installed on the host.
pub const HOST_USR: &str = "/usr:/usr:ro";
/// The same application, with a binary for another architecture.
pub const FOREIGN_APP: &str = "localhost/swarmlite-app:foreign";

const WEB_SOURCE: &str = include_str!("../image/web.rs");
/// The image label that holds the hash of `WEB_SOURCE`. An image is rebuilt if the source no longer matches this hash.
const SOURCE_HASH_LABEL: &str = "com.swarmlite.test.program";

/// The layer of the web images. It is built once per process, because a test may import it into several Docker Engines.
static WEB_LAYER: LazyLock<Outcome<Vec<u8>>> = LazyLock::new(|| layer("web"));
static APP_LAYER: LazyLock<Outcome<Vec<u8>>> = LazyLock::new(|| layer("app"));

/// Builds and imports the web images unless they are up to date.
pub async fn ensure(engine: &ApiClient) -> Outcome<()> {
    if is_current(engine, WEB_1).await && is_current(engine, WEB_2).await {
        return Ok(());
    }
    let layer = WEB_LAYER.clone()?;
    for (image, version) in [(WEB_1, "1"), (WEB_2, "2")] {
        let changes = [
            "ENTRYPOINT [\"/web\"]".to_string(),
            format!("ENV VERSION={version}"),
            "EXPOSE 80".to_string(),
            format!("LABEL {SOURCE_HASH_LABEL}={}", source_hash()),
        ];
        import(engine, image, &changes, layer.clone()).await?;
        if !is_current(engine, image).await {
            return Err(format!("the engine did not import {image}"));
        }
    }
    Ok(())
}

/// Builds and imports [`APP`] and [`APP_WITH_VOLUME`].
pub async fn import_app(engine: &ApiClient) -> Outcome<()> {
    let changes = ["ENTRYPOINT [\"/app\"]", "VOLUME /data"].map(String::from);
    import(engine, APP, &changes[..1], APP_LAYER.clone()?).await?;
    import(engine, APP_WITH_VOLUME, &changes, APP_LAYER.clone()?).await
}

/// Builds and imports [`FOREIGN_APP`]. Its ELF header names Itanium, because a host may have an emulator for ARM.
pub async fn import_foreign_app(engine: &ApiClient) -> Outcome<()> {
    const MACHINE_OFFSET: usize = 18;
    const ITANIUM: u8 = 50;
    let mut layer = APP_LAYER.clone()?;
    let header = layer.windows(4).position(|bytes| bytes == b"\x7fELF").ok_or("the application is not an ELF file")?;
    layer[header + MACHINE_OFFSET] = ITANIUM;
    import(engine, FOREIGN_APP, &["ENTRYPOINT [\"/app\"]".to_string()], layer).await
}

/// Imports [`HOST_PROGRAMS`].
pub async fn import_host_programs(engine: &ApiClient) -> Outcome<()> {
    let scratch = tempfile::tempdir().map_err(|error| format!("failed to create a temporary directory: {error}"))?;
    let fill = |root: &Path| {
        ["etc", "tmp", "data"].into_iter().try_for_each(|name| std::fs::create_dir(root.join(name)))?;
        std::fs::write(root.join("etc/passwd"), "root:x:0:0::/:/bin/sh\n")?;
        std::fs::write(root.join("etc/group"), "root:x:0:\n")?;
        let link = |name| std::os::unix::fs::symlink(format!("usr/{name}"), root.join(name));
        ["bin", "lib", "lib64"].into_iter().try_for_each(link)
    };
    fill(scratch.path()).map_err(|error| format!("failed to build {HOST_PROGRAMS}: {error}"))?;
    import(engine, HOST_PROGRAMS, &[], tar(scratch.path())?).await
}

/// Imports the load generator's image. `program` is the result of [`compile_load_program`].
pub async fn import_load(engine: &ApiClient, program: &Path) -> Outcome<()> {
    let directory = program.parent().ok_or("the program's path has no parent directory")?;
    import(engine, LOAD, &["ENTRYPOINT [\"/load\"]".to_string()], tar(directory)?).await
}

/// Imports an image that contains a third-party binary at `/program`. The binary's shared libraries are copied from the
/// host.
pub async fn import_program(engine: &ApiClient, image: &str, program: &Path) -> Outcome<()> {
    let scratch = tempfile::tempdir().map_err(|error| format!("failed to create a temporary directory: {error}"))?;
    let listed = Command::new("ldd").arg(program).output().map_err(|error| format!("failed to run ldd: {error}"))?;
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    let libraries = listed.split_whitespace().filter(|word| word.starts_with('/')).map(|path| (Path::new(path), path));
    for (from, to) in libraries.chain([(program, "/program")]) {
        let to = scratch.path().join(to.trim_start_matches('/'));
        let copied = to.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::copy(from, &to));
        copied.map_err(|error| format!("{}: {error}", from.display()))?;
    }
    import(engine, image, &["ENTRYPOINT [\"/program\"]".to_string()], tar(scratch.path())?).await
}

/// Imports an image that has the programs of a statically linked busybox.
pub async fn import_busybox(engine: &ApiClient, image: &str, busybox: &Path) -> Outcome<()> {
    let scratch = tempfile::tempdir().map_err(|error| format!("failed to create a temporary directory: {error}"))?;
    let script = "install -D \"$0\" bin/busybox && chroot . /bin/busybox --install -s /bin";
    crate::programs::run(Command::new("sh").args(["-c", script]).arg(busybox).current_dir(scratch.path()))?;
    import(engine, image, &[], tar(scratch.path())?).await
}

/// Compiles the load generator into `directory`, which must be empty.
pub fn compile_load_program(directory: &Path) -> Outcome<PathBuf> {
    let program = directory.join("load");
    compile("load.rs", &program).map(|()| program)
}

/// Imports a tar archive as an image. `changes` are Dockerfile instructions.
pub(crate) async fn import(engine: &ApiClient, image: &str, changes: &[String], layer: Vec<u8>) -> Outcome<()> {
    let (repository, tag) = image.rsplit_once(':').unwrap_or((image, "latest"));
    let mut path = format!("/images/create?fromSrc=-&repo={}&tag={tag}", percent_encode(repository));
    for change in changes {
        path.push_str(&format!("&changes={}", percent_encode(change)));
    }
    engine.raw("POST", &path, layer).await.map(drop).map_err(|error| format!("failed to import {image}: {error}"))
}

async fn is_current(engine: &ApiClient, image: &str) -> bool {
    let found = engine.get(&format!("/images/{image}/json")).await;
    found.is_ok_and(|image| image["Config"]["Labels"][SOURCE_HASH_LABEL] == source_hash().as_str())
}

fn source_hash() -> String {
    hash(WEB_SOURCE)
}

/// Returns the path of a file in `tests/image`.
pub(crate) fn source_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("image").join(name)
}

/// Returns the FNV-1a hash of a text.
pub fn hash(text: &str) -> String {
    let hash = text
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
    format!("{hash:016x}")
}

/// Returns a tar archive of a file system that contains only one program. `/bin/sh` is a link to the same binary.
fn layer(program: &str) -> Outcome<Vec<u8>> {
    let scratch = tempfile::tempdir().map_err(|error| format!("failed to create a temporary directory: {error}"))?;
    compile(&format!("{program}.rs"), &scratch.path().join(program))?;
    for directory in ["etc", "tmp", "data", "bin"] {
        std::fs::create_dir(scratch.path().join(directory)).map_err(|error| error.to_string())?;
    }
    std::os::unix::fs::symlink(format!("/{program}"), scratch.path().join("bin/sh"))
        .map_err(|error| error.to_string())?;
    tar(scratch.path())
}

fn tar(directory: &Path) -> Outcome<Vec<u8>> {
    let tar = Command::new("tar").arg("-C").arg(directory).args(["--owner=0", "--group=0", "-cf", "-", "."]).output();
    let tar = tar.map_err(|error| format!("failed to run tar: {error}"))?;
    if tar.status.success() { Ok(tar.stdout) } else { Err(format!("tar: {}", String::from_utf8_lossy(&tar.stderr))) }
}

fn compile(source: &str, to: &Path) -> Outcome<()> {
    let source = source_path(source);
    let rustc = std::env::var_os("RUSTC").map_or_else(|| PathBuf::from("rustc"), PathBuf::from);
    let output = Command::new(rustc)
        .args([
            "--edition",
            "2024",
            "-O",
            "-C",
            "target-feature=+crt-static",
            "-C",
            "panic=abort",
            "-C",
            "strip=symbols",
            "-o",
        ])
        .arg(to)
        .arg(source)
        .output()
        .map_err(|error| format!("failed to run rustc: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("failed to compile a test image's program: {}", String::from_utf8_lossy(&output.stderr)))
    }
}
