//! Limits the freed memory that glibc's allocator keeps in the daemon, the data path and the proxy.
//!
//! glibc reads its settings from the environment before `main`, and `mallopt` would need unsafe code. The process
//! therefore executes itself again, which keeps its ID and systemd's sockets. `GLIBC_TUNABLES` overrides the settings.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// The number of arenas that was set. glibc's own variables cannot prevent a loop, because it removes them if the
/// binary has file capabilities.
const MARKER: &str = "_SWARMLITE_ARENAS";
/// A buffer of this size gets its own mapping, which is returned when it is freed. By default, glibc raises the
/// threshold to the largest freed buffer, such as a Raft snapshot. The value includes sled's segments and its unused
/// histograms, but not the chunks of transfers.
const MMAP_THRESHOLD_BYTES: usize = 512 << 10;
/// The free space that an arena keeps at its end.
const TRIM_THRESHOLD_BYTES: usize = 1 << 20;

/// How the threads of a process use the allocator.
#[derive(Clone, Copy)]
pub(crate) enum Threads {
    /// Many threads take turns. They share one arena per CPU, because each arena stays as large as its own peak.
    MostlyIdle,
    /// Each CPU has a busy thread, which must not wait for the arena of another.
    Busy,
}

/// Replaces the process, unless it already has the settings. Call this before it opens files or starts threads.
pub(crate) fn configure(threads: Threads) -> io::Result<()> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let arenas = match threads {
        Threads::MostlyIdle => cpus,
        Threads::Busy => 8 * cpus,
    };
    let arenas = arenas.to_string();
    if std::env::var(MARKER).is_ok_and(|set| set == arenas) {
        return Ok(());
    }
    // An upgrade may have just replaced the file. `/proc/self/exe` would change the name of the process.
    let Some(binary) = std::env::current_exe().ok().filter(|binary| binary.exists()) else { return Ok(()) };
    let mut args = std::env::args_os();
    // A failed `exec` has already reset the handling of SIGPIPE, so the process cannot continue.
    let error = Command::new(&binary)
        .arg0(args.next().unwrap_or_default())
        .args(args)
        .env(MARKER, &arenas)
        .env("MALLOC_ARENA_MAX", &arenas)
        .env("MALLOC_MMAP_THRESHOLD_", MMAP_THRESHOLD_BYTES.to_string())
        .env("MALLOC_TRIM_THRESHOLD_", TRIM_THRESHOLD_BYTES.to_string())
        .exec();
    Err(io::Error::other(format!("cannot execute {}: {error}; allow it to start itself", binary.display())))
}
