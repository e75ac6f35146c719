//! Events that change a running machine: its network, clock, disk and memory.

use crate::lab::{ALL, Machine};
use crate::swarm::Swarm;
use swarmlite_tests::Outcome;

const DAY: i64 = 24 * 60 * 60;
/// The available memory, including the page cache, below which a machine counts as exhausted.
const MEMORY_LEFT_KIB: u32 = 50_000;

pub(crate) async fn restart_networkd(swarm: &Swarm) -> Outcome<()> {
    swarm.keeps_containers(swarm.on_both("systemctl restart systemd-networkd systemd-resolved")).await
}

/// Fills the disks of the manager and of the database's node to the last block.
pub(crate) async fn full_disk(swarm: &Swarm) -> Outcome<()> {
    let fill = "fallocate --length $(($(df --output=avail -B1 / | tail -n 1) - 10000000)) /srv/filler
                if cat /dev/zero >>/srv/filler; then false; fi";
    swarm.on_both(fill).await?;
    for machine in ALL {
        swarm.doctor_names("disk-full", &[machine.name()]).await?;
    }
    // The manager must accept the changes with which an operator would free space.
    swarm.laptop.run("swarmlite node update --label-add disk=full two").await?;
    swarm.on_both("rm /srv/filler").await?;
    swarm.recover().await?;
    swarm.doctor_is_content().await
}

/// Runs a process that allocates all memory, and calls the OOM killer, which must spare Swarmlite and the tasks.
pub(crate) async fn out_of_memory(swarm: &Swarm) -> Outcome<()> {
    let pids = "$(systemctl show --property MainPID swarmlite swarmlite-network)";
    // By itself, the kernel first evicts and rereads the programs' code, which does not end under emulation. The loop
    // starts no program, so that it still runs when memory is short.
    let exhaust = format!(
        "before={pids}; mkfifo /run/pause; exec 3<>/run/pause; rm /run/pause
         choom --adjust 0 tail /dev/zero &
         until {{ read _; read _; read _ left _; }} </proc/meminfo; [ $left -lt {MEMORY_LEFT_KIB} ]; do
             read -t 0.1 -u 3 || true
         done
         echo f >/proc/sysrq-trigger; if wait $!; then false; fi
         dmesg | grep 'Out of memory: Killed process .* (tail)'; [ \"{pids}\" = \"$before\" ]"
    );
    swarm.keeps_containers(swarm.on_both(&exhaust)).await
}

pub(crate) async fn clock_jump(swarm: &Swarm) -> Outcome<()> {
    for (machine, offset) in [(Machine::Worker, -600), (Machine::Worker, 2 * DAY), (Machine::Manager, 2 * DAY)] {
        let jump = async {
            swarm.lab.set_clock(machine, offset).await?;
            swarm.doctor_names("clock", &[]).await?;
            swarm.wait_until_serving().await?;
            swarm.lab.set_clock(machine, 0).await
        };
        swarm.keeps_containers(jump).await?;
    }
    swarm.doctor_is_content().await
}

/// Gives the worker and then the only manager a new address, and later their old ones.
pub(crate) async fn new_address(swarm: &Swarm) -> Outcome<()> {
    let (manager, worker) = (Machine::Manager, Machine::Worker);
    for (machine, moved) in [(worker, &[worker][..]), (manager, &ALL), (worker, &[manager]), (manager, &[])] {
        let [usual, second] = machine.addresses();
        let (old, new) = if moved.contains(&machine) { (usual, second) } else { (second, usual) };
        let change = async {
            swarm.lab.lease(moved)?;
            swarm
                .laptop
                .clone()
                .over_ssh(&old)
                .detach("networkctl reconfigure $(ls /sys/class/net | grep ^en)")
                .await?;
            let inspect = format!("swarmlite node inspect --format '{{{{.Status.Addr}}}}.' {}", machine.name());
            swarm.laptop.until_prints(&inspect, &[&format!("{new}.")]).await.map(drop)
        };
        swarm.keeps_containers(change).await?;
    }
    swarm.doctor_is_content().await
}
