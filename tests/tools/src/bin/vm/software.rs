//! Events that restart, upgrade or remove Swarmlite and Docker.

use crate::lab::{ALL, Machine};
use crate::swarm::{GREETING, Swarm, VOLUME};
use swarmlite_tests::Outcome;

/// Reinstalls and restarts Docker. Debian 13's package leaves the restart to the administrator or to `needrestart`.
const REINSTALL_DOCKER: &str = "dpkg --install /srv/docker.io_*.deb; systemctl restart docker";

/// Upgrades from a release that cannot run beside this one, so that both daemons are switched together.
pub(crate) async fn upgrade(swarm: &Swarm) -> Outcome<()> {
    swarm.use_cli("new").await?;
    let upgrade = swarm.laptop.expect("swarmlite node upgrade --package new/*.deb", 0, &["All nodes are up to date."]);
    swarm.keeps_containers(async { upgrade.await.map(drop) }).await?;
    for unit in ["swarmlite", "swarmlite-network"] {
        let status = format!("/proc/$(systemctl show --property MainPID --value {unit})/status");
        swarm.on_both(&format!("grep -q 'Seccomp:.2' {status}; grep -q 'NoNewPrivs:.1' {status}")).await?;
    }
    swarm.on_both("systemctl show --property RefuseManualStop --value swarmlite | grep -qx no").await?;
    swarm.doctor_is_content().await
}

/// Restarts each daemon, and then keeps it down for longer than the swarm waits before it replaces tasks.
pub(crate) async fn restart_swarmlite(swarm: &Swarm) -> Outcome<()> {
    swarm.keeps_containers(swarm.on_both("systemctl restart swarmlite")).await?;
    let hiccup = async {
        let worker = swarm.lab.on(Machine::Worker);
        worker.run("systemctl stop swarmlite.socket swarmlite").await?;
        swarm.doctor_names("node-down", &["two"]).await?;
        worker.run("systemctl start swarmlite").await.map(drop)
    };
    swarm.keeps_containers(hiccup).await?;
    swarm.keeps_containers(swarm.on_both("systemctl kill --signal KILL --kill-whom main swarmlite")).await
}

/// Also checks that the new tasks can execute a config.
pub(crate) async fn restart_docker(swarm: &Swarm) -> Outcome<()> {
    swarm.on_both(REINSTALL_DOCKER).await?;
    swarm.recover().await?;
    let execute = "docker exec $(docker ps --quiet --filter name=shop_web) /www/cgi-bin/check";
    swarm.on_both(&format!("{execute} | grep '{GREETING}'")).await
}

pub(crate) async fn restart_docker_with_live_restore(swarm: &Swarm) -> Outcome<()> {
    set_live_restore(swarm, true).await?;
    swarm.keeps_containers(swarm.on_both(REINSTALL_DOCKER)).await?;
    set_live_restore(swarm, false).await
}

async fn set_live_restore(swarm: &Swarm, is_on: bool) -> Outcome<()> {
    swarm
        .on_both(&format!("echo '{{\"live-restore\": {is_on}}}' >/etc/docker/daemon.json; systemctl reload docker"))
        .await?;
    for machine in ALL {
        let setting = "docker info --format '{{.LiveRestoreEnabled}}'";
        swarm.lab.on(machine).until_prints(setting, &[&is_on.to_string()]).await?;
    }
    Ok(())
}

/// Purges the package, and checks that only Docker and the volumes remain.
pub(crate) async fn purge(swarm: &Swarm, machine: Machine) -> Outcome<()> {
    let host = swarm.lab.on(machine);
    host.run("DEBIAN_FRONTEND=noninteractive dpkg --purge swarmlite").await?;
    let leftovers = "pgrep -a swarmlite; docker ps --quiet; docker network ls --filter driver=swarmlite --quiet
        nft list tables | grep swarmlite; iptables -S | grep SWARMLITE; ip -oneline link | grep ': slw'
        grep swarmlite /proc/mounts; ls -d /var/lib/swarmlite /run/swarmlite* /etc/swarmlite 2>/dev/null
        systemctl list-units --no-legend 'swarmlite*'";
    match host.run(&format!("set +e; {leftovers}; true")).await?.as_str() {
        "" => Ok(()),
        found => Err(format!("the purge left this on {}:\n{found}", machine.name())),
    }
}

/// Purges the package from both nodes while their tasks run.
pub(crate) async fn uninstall(swarm: &Swarm) -> Outcome<()> {
    let with_data = swarm.database_host().await?;
    purge(swarm, Machine::Worker).await?;
    purge(swarm, Machine::Manager).await?;
    let data = format!("ssh {with_data} test -s /var/lib/docker/volumes/{VOLUME}/_data/pg/PG_VERSION");
    swarm.laptop.run(&data).await?;
    // Docker would wait minutes for the driver of a network that was left behind.
    swarm.on_both("timeout 120 systemctl restart docker").await
}
