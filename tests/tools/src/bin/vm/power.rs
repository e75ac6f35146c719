//! Events that stop a machine: stalls, reboots and resets.

use crate::lab::{ALL, Machine};
use crate::swarm::{Swarm, VOLUME};
use std::time::Duration;
use swarmlite_tests::{Outcome, postgres};

/// How long a machine stalls.
const STALL: Duration = Duration::from_secs(10);
/// How long a task takes to stop. `docker.service` is killed after 90 s.
const SLOW_STOP_SECONDS: u32 = 100;
/// The most lines that a worker may log while its manager reboots.
const MAX_LOG_LINES: usize = 20;

pub(crate) async fn pause(swarm: &Swarm) -> Outcome<()> {
    for machine in ALL {
        let stall = async {
            swarm.lab.signal(machine, "STOP")?;
            tokio::time::sleep(STALL).await;
            swarm.lab.signal(machine, "CONT")
        };
        swarm.keeps_containers(stall).await?;
    }
    Ok(())
}

async fn reboot(swarm: &Swarm, machines: &[Machine], is_reset: bool) -> Outcome<()> {
    let boots = boot_ids(swarm, machines).await?;
    for machine in machines {
        match is_reset {
            true => swarm.lab.reset(*machine)?,
            false => swarm.lab.on(*machine).detach("systemctl reboot").await?,
        }
    }
    wait_for_boots(swarm, &boots).await
}

async fn boot_ids(swarm: &Swarm, machines: &[Machine]) -> Outcome<Vec<(Machine, String)>> {
    futures::future::try_join_all(
        machines.iter().map(async |machine| Ok((*machine, swarm.lab.boot_id(*machine).await?))),
    )
    .await
}

async fn wait_for_boots(swarm: &Swarm, previous: &[(Machine, String)]) -> Outcome<()> {
    for (machine, boot) in previous {
        swarm.lab.wait_for_boot(*machine, boot).await?;
    }
    Ok(())
}

/// Also checks that a slow task gets its grace period, and that its exit code 0 does not count as finished work.
pub(crate) async fn reboot_worker(swarm: &Swarm) -> Outcome<()> {
    let worker = swarm.lab.on(Machine::Worker);
    let script = format!(
        "trap \"[ -e /out/stopped ] || /bin/busybox sleep {SLOW_STOP_SECONDS}; echo >/out/stopped; exit 0\" TERM; \
         echo >/out/started; /bin/busybox sleep 100000 & wait"
    );
    let create = format!(
        "swarmlite service create --detach --name slow --no-resolve-image --constraint node.hostname==two \
             --restart-condition on-failure --stop-grace-period 3m --mount type=bind,source=/srv,target=/out \
             --entrypoint /bin/sh {} -c '{script}'",
        postgres::IMAGE
    );
    worker.run("rm -f /srv/started /srv/stopped").await?;
    swarm.laptop.run(&create).await?;
    worker.until("the slow task starts", "rm /srv/started").await?;
    reboot(swarm, &[Machine::Worker], false).await?;
    worker.run("test -e /srv/stopped").await?;
    worker.until("the slow task starts again", "rm /srv/started").await?;
    swarm.laptop.run("swarmlite service rm slow").await?;
    swarm.recover().await
}

/// Also checks that the worker keeps its containers, and does not flood its log.
pub(crate) async fn reboot_manager(swarm: &Swarm) -> Outcome<()> {
    let worker = swarm.lab.on(Machine::Worker);
    let list = "docker ps --quiet --filter name=shop_";
    let (since, containers) = (worker.run("date +@%s").await?, worker.run(list).await?);
    reboot(swarm, &[Machine::Manager], false).await?;
    swarm.recover().await?;
    worker.expect(list, 0, &[&containers]).await?;
    let log = format!("journalctl --unit swarmlite --output cat --since {since}");
    let log = worker.expect(&log, 0, &["reconnected to a manager after"]).await?;
    if log.lines().count() <= MAX_LOG_LINES { Ok(()) } else { Err(format!("the worker logged too much:\n{log}")) }
}

pub(crate) async fn reboot_all(swarm: &Swarm) -> Outcome<()> {
    reboot(swarm, &ALL, false).await?;
    swarm.recover().await
}

/// Boots both machines with a dead clock battery. The manager's clock is corrected first, and then the worker's.
pub(crate) async fn boot_in_the_past(swarm: &Swarm) -> Outcome<()> {
    futures::future::try_join_all(ALL.map(|machine| swarm.lab.power_off(machine))).await?;
    for machine in ALL {
        swarm.lab.power_on(machine, "2001-01-01").await?;
    }
    for machine in ALL {
        swarm.lab.wait_for_boot(machine, "").await?;
    }
    for machine in ALL {
        let log = "journalctl --boot --unit swarmlite --output cat";
        swarm.lab.on(machine).until_prints(log, &["clock"]).await?;
        swarm.lab.set_clock(machine, 0).await?;
    }
    // As NTP would, correct the hardware clocks too.
    swarm.on_both("timedatectl set-local-rtc 1; timedatectl set-local-rtc 0").await?;
    swarm.recover().await?;
    swarm.doctor_is_content().await
}

/// Resets the machine of the database while it commits rows.
pub(crate) async fn reset_worker(swarm: &Swarm) -> Outcome<()> {
    swarm.move_database(Machine::Worker).await?;
    reboot(swarm, &[Machine::Worker], true).await?;
    swarm.recover().await
}

/// Resets both machines as soon as a move has ended. Data that the move did not flush is lost.
pub(crate) async fn reset_all_after_move(swarm: &Swarm) -> Outcome<()> {
    swarm.move_database(Machine::Worker).await?;
    let boots = boot_ids(swarm, &ALL).await?;
    delay_writeback(swarm).await?;
    swarm.move_database(Machine::Manager).await?;
    ALL.into_iter().try_for_each(|machine| swarm.lab.reset(machine))?;
    wait_for_boots(swarm, &boots).await?;
    swarm.recover().await?;
    swarm.lab.on(Machine::Manager).expect("docker ps --format '{{.Names}}'", 0, &["shop_db.1"]).await.map(drop)
}

/// Resets the only manager as soon as it has restored the database from a repository on the worker.
pub(crate) async fn reset_manager_after_restore(swarm: &mut Swarm) -> Outcome<()> {
    swarm.move_database(Machine::Manager).await?;
    let [address, _] = Machine::Worker.addresses();
    let key = swarm.lab.image(Machine::Worker).join("key").display().to_string();
    let backup = format!(
        "key=$(cat '{key}')
         printf 'RESTIC_PASSWORD=secret\\nSSH_KNOWN_HOSTS=\"%s\"\\nSSH_PRIVATE_KEY=\"%s\"\\n' \"$(cat known-hosts)\" \"$key\" |
             swarmlite secret create backup -
         swarmlite swarm update --policy backup-repository=sftp:root@{address}:/srv/backups --policy backup-secret=backup
         swarmlite volume backup --quiet {VOLUME}"
    );
    let backed_up = swarm.writer()?.wait_for_commit().await?;
    swarm.laptop.run(&backup).await?;
    swarm.database.query("DROP TABLE numbers").await?;
    let boots = boot_ids(swarm, &[Machine::Manager]).await?;
    delay_writeback(swarm).await?;
    swarm.laptop.run(&format!("swarmlite volume restore --quiet --node one {VOLUME}")).await?;
    swarm.lab.reset(Machine::Manager)?;
    wait_for_boots(swarm, &boots).await?;
    swarm.wait_until_serving().await?;
    swarm.database.check_contains(&backed_up).await?;
    swarm.restart_writer().await
}

/// Keeps the kernels from writing dirty pages by themselves until the next boot. On slow machines, they would have time
/// to hide a missing flush.
async fn delay_writeback(swarm: &Swarm) -> Outcome<()> {
    swarm.on_both("sysctl vm.dirty_expire_centisecs=360000 vm.dirty_background_ratio=50 vm.dirty_ratio=60").await
}
