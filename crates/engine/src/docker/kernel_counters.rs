//! Reads the resource usage of containers and the host from `/proc` and `/sys`, with cgroup v1 or v2.
#![allow(clippy::disallowed_methods)] // `std::fs` reads only kernel state here, not files on disk

use crate::{UsageCounters, UsageTarget};
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// The unit of `/proc/stat` (`USER_HZ` is 100 on all supported architectures).
const NANOS_PER_TICK: u64 = 10_000_000;
/// The unit of `/proc/diskstats`, whatever the device's sector size.
const SECTOR_BYTES: u64 = 512;
/// Size limit for one file.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// A reader for one pass over the kernel's files.
pub(super) struct KernelFiles {
    /// A prefix for all paths. It is empty except in tests.
    root: String,
    /// This process's network namespace, which is assumed to be the host's.
    own_network: Option<PathBuf>,
    buffer: String,
}

// === impl KernelFiles ===

impl KernelFiles {
    pub(super) fn new(root: String) -> KernelFiles {
        let own_network = fs::read_link(format!("{root}/proc/self/ns/net")).ok();
        KernelFiles { root, own_network, buffer: String::with_capacity(8192) }
    }

    fn read(&mut self, dir: &str, name: &str) -> Option<&str> {
        self.buffer.clear();
        let file = fs::File::open(format!("{}{dir}/{name}", self.root)).ok()?;
        file.take(MAX_FILE_BYTES).read_to_string(&mut self.buffer).ok()?;
        Some(&self.buffer)
    }

    fn number(&mut self, dir: &str, name: &str) -> Option<u64> {
        self.read(dir, name)?.trim().parse().ok()
    }

    /// Returns a container's counters, or `None` if its process or cgroup is not visible.
    pub(super) fn container(&mut self, target: &UsageTarget) -> Option<UsageCounters> {
        let process = format!("/proc/{}", target.pid);
        let groups = self.read(&process, "cgroup")?.to_owned();
        let dir = |controller| cgroup_dir(&groups, controller, &target.id);
        let mut counters = match dir("cpuacct") {
            Some(cpu) => self.cgroup_v1(&cpu, dir("memory"), dir("blkio"))?,
            None => self.cgroup_v2(&dir("")?)?,
        };
        // Like `docker stats`, report no traffic for a container on the host's network.
        if Some(fs::read_link(format!("{}{process}/ns/net", self.root)).ok()?) != self.own_network {
            counters.network_bytes = network_bytes(self.read(&process, "net/dev")?, |name| name != "lo");
        }
        Some(counters)
    }

    fn cgroup_v1(&mut self, cpu: &str, memory: Option<String>, block: Option<String>) -> Option<UsageCounters> {
        let memory_bytes = memory.map_or(0, |dir| self.memory(&dir, "memory.usage_in_bytes", "total_inactive_file"));
        let file = "blkio.throttle.io_service_bytes_recursive";
        let block_bytes = block.map_or([0; 2], |dir| self.block_bytes(&dir, file, [" Read ", " Write "]));
        let cpu_nanos = self.number(cpu, "cpuacct.usage")?;
        Some(UsageCounters { cpu_nanos, memory_bytes, block_bytes, ..UsageCounters::default() })
    }

    fn cgroup_v2(&mut self, dir: &str) -> Option<UsageCounters> {
        let memory_bytes = self.memory(dir, "memory.current", "inactive_file");
        let block_bytes = self.block_bytes(dir, "io.stat", [" rbytes=", " wbytes="]);
        let cpu_nanos = field(self.read(dir, "cpu.stat")?, "usage_usec")?.saturating_mul(1000);
        Some(UsageCounters { cpu_nanos, memory_bytes, block_bytes, ..UsageCounters::default() })
    }

    /// Returns zero if the memory controller is disabled, as it is by default on Raspberry Pi OS.
    fn memory(&mut self, dir: &str, usage_file: &str, inactive_key: &str) -> u64 {
        let inactive = self.read(dir, "memory.stat").and_then(|text| field(text, inactive_key));
        working_set(self.number(dir, usage_file), inactive)
    }

    /// Returns the bytes that a cgroup has read and written. With LVM, RAID or encryption, the kernel lists the same
    /// bytes for a virtual device and for the devices below it. To avoid counting bytes twice, only hardware devices
    /// are summed. If a single virtual device reports more than that sum, its count is returned instead.
    fn block_bytes(&mut self, dir: &str, name: &str, keys: [&str; 2]) -> [u64; 2] {
        let table = self.read(dir, name).unwrap_or_default().to_owned();
        keys.map(|key| {
            let (mut hardware, mut largest) = (0_u64, 0_u64);
            for (before, after) in table.lines().filter_map(|line| line.split_once(key)) {
                // Some kernels omit the line break after a device without statistics.
                let device = before.rsplit(' ').find(|word| word.contains(':')).unwrap_or_default();
                let bytes = sum(column(after, 0).into_iter());
                largest = largest.max(bytes);
                if bytes > 0 && Path::new(&format!("{}/sys/dev/block/{device}/device", self.root)).exists() {
                    hardware = hardware.saturating_add(bytes);
                }
            }
            hardware.max(largest)
        })
    }

    /// Returns the host's counters. Only hardware devices count, because bridges, tunnels, partitions and logical
    /// volumes would count the same bytes again.
    pub(super) fn host(&mut self) -> Option<UsageCounters> {
        let root = self.root.clone();
        let is_hardware = |class: &str, name: &str| Path::new(&format!("{root}/sys/{class}/{name}/device")).exists();
        let times = self.read("/proc", "stat")?.lines().next()?;
        // The selected columns are user, nice, system, irq, softirq and steal. Guest time is part of user time.
        let ticks = sum([1, 2, 3, 6, 7, 8].into_iter().filter_map(|index| column(times, index)));
        let memory = self.read("/proc", "meminfo")?;
        let used_kib = field(memory, "MemTotal:")?.saturating_sub(field(memory, "MemAvailable:")?);
        // If the host is itself a container, its uplink is a virtual device, so also accept names such as `eth0`. Skip
        // an interface whose `master` is a hardware device, as in Azure's accelerated networking. The master's counters
        // already include that interface's traffic.
        let is_uplink = |name: &str| {
            (is_hardware("class/net", name) || name.strip_prefix("eth").is_some_and(|n| n.len() == 1))
                && !is_hardware("class/net", &format!("{name}/master"))
        };
        let network_bytes = network_bytes(self.read("/proc", "net/dev").unwrap_or_default(), is_uplink);
        let disks = self.read("/proc", "diskstats").unwrap_or_default().lines();
        let disks: Vec<_> = disks.filter(|line| column(line, 2).is_some_and(|n| is_hardware("block", n))).collect();
        let sectors = [5, 9].map(|index| sum(disks.iter().filter_map(|line| column(line, index))));
        Some(UsageCounters {
            cpu_nanos: ticks.saturating_mul(NANOS_PER_TICK),
            memory_bytes: used_kib.saturating_mul(1024),
            network_bytes,
            block_bytes: sectors.map(|count| count.saturating_mul(SECTOR_BYTES)),
        })
    }
}

/// Returns the memory usage minus the inactive file cache. The kernel updates the cache counter with a delay, so the
/// counter can exceed the usage. In that case nothing is subtracted, as in the Docker CLI.
pub(super) fn working_set(usage: Option<u64>, inactive: Option<u64>) -> u64 {
    usage.map_or(0, |usage| usage - inactive.filter(|inactive| *inactive < usage).unwrap_or(0))
}

/// Finds a container's cgroup in `/proc/PID/cgroup`. `controller` is empty for cgroup v2.
///
/// Both cgroup drivers put the container's ID in the cgroup's name (`ID` or `docker-ID.scope`). A path without the ID
/// is rejected, because another process may have reused the PID. The container's process may have moved itself to a
/// child cgroup, as systemd does. To measure the whole container, the returned path ends at the component with the ID.
pub(super) fn cgroup_dir(groups: &str, controller: &str, id: &str) -> Option<String> {
    let mut entries = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, path) = entries.find(|(controllers, _)| controllers.split(',').any(|name| name == controller))?;
    let (parent, rest) = path.split_once(id).filter(|(parent, _)| !id.is_empty() && !parent.contains(".."))?;
    Some(format!("/sys/fs/cgroup/{controller}{parent}{id}{}", rest.split('/').next()?))
}

/// Returns the received and sent bytes of the selected interfaces in `/proc/net/dev`.
fn network_bytes(table: &str, is_selected: impl Fn(&str) -> bool) -> [u64; 2] {
    let rows = table.lines().filter_map(|line| line.split_once(':'));
    let rows: Vec<_> = rows.filter(|(name, _)| is_selected(name.trim())).collect();
    [0, 8].map(|index| sum(rows.iter().filter_map(|(_, values)| column(values, index))))
}

/// Returns the number on the line that starts with `key`.
fn field(text: &str, key: &str) -> Option<u64> {
    column(text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))?, 0)?.parse().ok()
}

fn column(line: &str, index: usize) -> Option<&str> {
    line.split_ascii_whitespace().nth(index)
}

fn sum<'a>(numbers: impl Iterator<Item = &'a str>) -> u64 {
    numbers.filter_map(|number| number.parse().ok()).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NET_DEV: &str = "Inter-| Receive\n    lo: 9 0 0 0 0 0 0 0 9 0\n  ens3: 11 0 0 0 0 0 0 0 22 0\n";
    const EXPECTED: UsageCounters =
        UsageCounters { cpu_nanos: 7000, memory_bytes: 70, network_bytes: [11, 22], block_bytes: [4, 6] };

    /// Runs `read` on a fake `/proc` and `/sys` that contain `files`. Process 7 is in the network namespace `network`.
    fn with_files<T>(name: &str, network: &str, files: &[(&str, &str)], read: impl Fn(KernelFiles) -> T) -> T {
        let root = std::env::temp_dir().join(format!("swarmlite-counters-{name}-{}", std::process::id()));
        let prepare = |path: &str| {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            root.join(path)
        };
        files.iter().for_each(|(path, text)| fs::write(prepare(path), text).unwrap());
        std::os::unix::fs::symlink("host", prepare("proc/self/ns/net")).unwrap();
        std::os::unix::fs::symlink(network, prepare("proc/7/ns/net")).unwrap();
        let result = read(KernelFiles::new(root.display().to_string()));
        fs::remove_dir_all(root).unwrap();
        result
    }

    fn container(id: &str) -> impl Fn(KernelFiles) -> Option<UsageCounters> {
        move |mut files| files.container(&UsageTarget { id: id.into(), pid: 7 })
    }

    #[test]
    fn cgroup_v1_is_preferred_on_a_hybrid_host() {
        let files = [
            ("proc/7/cgroup", "3:blkio:/docker/abc\n2:memory:/docker/abc\n1:cpu,cpuacct:/docker/abc\n0::/docker/abc\n"),
            ("proc/7/net/dev", NET_DEV),
            ("sys/fs/cgroup/cpuacct/docker/abc/cpuacct.usage", "7000\n"),
            ("sys/fs/cgroup/memory/docker/abc/memory.usage_in_bytes", "100\n"),
            ("sys/fs/cgroup/memory/docker/abc/memory.stat", "inactive_file 1\ntotal_inactive_file 30\n"),
            (
                "sys/fs/cgroup/blkio/docker/abc/blkio.throttle.io_service_bytes_recursive",
                "8:0 Read 4\n8:0 Write 6\n8:0 Total 10\nTotal 10\n",
            ),
        ];
        assert_eq!(with_files("v1", "own", &files, container("abc")), Some(EXPECTED));
    }

    #[test]
    fn cgroup_v2_is_read_at_the_scope_of_the_container() {
        let files = [
            ("proc/7/cgroup", "0::/system.slice/docker-abc.scope/init.scope\n"),
            ("proc/7/net/dev", NET_DEV),
            ("sys/fs/cgroup/system.slice/docker-abc.scope/cpu.stat", "usage_usec 7\nuser_usec 5\n"),
            ("sys/fs/cgroup/system.slice/docker-abc.scope/memory.current", "100\n"),
            ("sys/fs/cgroup/system.slice/docker-abc.scope/memory.stat", "anon 5\ninactive_file 30\n"),
            ("sys/fs/cgroup/system.slice/docker-abc.scope/io.stat", "8:0 rbytes=1 wbytes=2\n8:16 rbytes=3 wbytes=4\n"),
            ("sys/dev/block/8:0/device", ""),
            ("sys/dev/block/8:16/device", ""),
        ];
        assert_eq!(with_files("v2", "own", &files, container("abc")), Some(EXPECTED));
        let on_host_network = UsageCounters { network_bytes: [0, 0], ..EXPECTED };
        assert_eq!(with_files("v2", "host", &files, container("abc")), Some(on_host_network));
        assert_eq!(with_files("v2", "own", &files, container("def")), None, "the PID belongs to another container");
    }

    #[test]
    fn logical_volume_counts_once_and_memory_controller_is_optional() {
        let files = [
            ("proc/7/cgroup", "0::/abc\n"),
            ("proc/7/net/dev", NET_DEV),
            ("sys/fs/cgroup/abc/cpu.stat", "usage_usec 7\n"),
            ("sys/fs/cgroup/abc/io.stat", "8:0 rbytes=4 wbytes=0\n8:16 253:0 rbytes=4 wbytes=6\n"),
            ("sys/dev/block/8:0/device", ""),
            ("sys/dev/block/8:16/device", ""),
        ];
        let expected = UsageCounters { memory_bytes: 0, ..EXPECTED };
        assert_eq!(with_files("lvm", "own", &files, container("abc")), Some(expected));
    }

    #[test]
    fn outdated_cache_size_does_not_hide_memory_usage() {
        assert_eq!(working_set(Some(100), Some(130)), 100);
    }

    #[test]
    fn host_counts_only_busy_time_and_hardware_devices() {
        let interfaces = format!("{NET_DEV}  eth1: 10 0 0 0 0 0 0 0 20 0\n");
        let files = [
            ("proc/stat", "cpu  1 1 1 500 500 1 1 1 9 9\n"),
            ("proc/meminfo", "MemTotal:  10 kB\nMemFree:  1 kB\nMemAvailable:  8 kB\n"),
            ("proc/net/dev", interfaces.as_str()),
            ("proc/diskstats", "8 0 sda 0 0 1 0 0 0 2\n8 1 sda1 0 0 1 0 0 0 2\n"),
            ("sys/block/sda/device", ""),
            ("sys/class/net/ens3/device", ""),
            ("sys/class/net/eth1/master/device", ""),
        ];
        let expected =
            UsageCounters { cpu_nanos: 60_000_000, memory_bytes: 2048, block_bytes: [512, 1024], ..EXPECTED };
        assert_eq!(with_files("host", "own", &files, |mut files| files.host()), Some(expected));
    }
}
