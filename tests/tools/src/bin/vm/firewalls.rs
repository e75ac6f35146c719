//! Events that change a machine's packet filter: nftables, ufw and firewalld.

use crate::lab::{Machine, SITE};
use crate::shell::until;
use crate::software::purge;
use crate::swarm::{Swarm, fetch_page};
use swarmlite_tests::{Outcome, postgres};

const ADD: &str = "swarmlite node add --package new/*.deb";
/// The exit code of `curl` after a timeout.
const TIMED_OUT: i32 = 28;
/// Calls a method of firewalld. `firewall-cmd` gives up after 25 s, which is too short for an emulated start or reload.
const CALL_FIREWALLD: &str = "busctl --timeout=500 call org.fedoraproject.FirewallD1 /org/fedoraproject/FirewallD1 \
                              org.fedoraproject.FirewallD1";

/// The restart flushes all rules. Swarmlite restores its own, but only a restart of Docker restores Docker's.
pub(crate) async fn restart_nftables(swarm: &Swarm) -> Outcome<()> {
    let worker = swarm.lab.on(Machine::Worker);
    worker.run("systemctl restart nftables").await?;
    swarm.doctor_names("docker-chains", &["two", "systemctl restart docker"]).await?;
    let status = "two cannot start tasks: Docker's iptables chains are missing";
    swarm.laptop.until_prints("swarmlite node ls", &[status]).await?;
    let create = |name: &str, options: &str| {
        format!(
            "swarmlite service create --detach --name {name} --no-resolve-image {options} --stop-signal SIGKILL \
                 --entrypoint /bin/busybox {} sleep 100000",
            postgres::IMAGE
        )
    };
    swarm.laptop.run(&create("spread", "--replicas 2")).await?;
    let tasks = "swarmlite service ps spread --format '{{.Node}} {{.CurrentState}}' | cut -d ' ' -f 1,2";
    swarm.laptop.until_prints(tasks, &["one Running\none Running"]).await?;
    swarm.laptop.until_prints("swarmlite alert ls", &["node-failing"]).await?;
    // A task that cannot run elsewhere is still tried there. Docker needs its chains to publish a port.
    let failing = "--constraint node.hostname==two --publish mode=host,target=80,published=81 --restart-condition none";
    swarm.laptop.run(&create("failing", failing)).await?;
    let error = "swarmlite service ps failing --no-trunc --format '{{.Error}}'";
    swarm.laptop.until_prints(error, &["iptables"]).await?;
    swarm.laptop.until_prints("swarmlite node ls", &[status]).await?;
    swarm.laptop.run("swarmlite service rm failing spread").await?;
    worker.run("systemctl restart docker").await?;
    swarm.recover().await?;
    swarm.doctor_is_content().await
}

/// Reinstalls the worker while both machines have ufw, reloads ufw, and restricts a published port.
pub(crate) async fn ufw(swarm: &Swarm) -> Outcome<()> {
    let (laptop, worker) = (&swarm.laptop, swarm.lab.on(Machine::Worker));
    swarm.move_database(Machine::Manager).await?;
    swarm.lab.correct_clocks().await?;
    worker.run("swarmlite leave").await?;
    laptop.run("swarmlite node rm --force two").await?;
    purge(swarm, Machine::Worker).await?;
    swarm.on_both("ufw allow 22/tcp; ufw --force enable").await?;
    swarm.doctor_names("firewall-routes", &["one", "ufw allow 80/tcp"]).await?;

    let [[manager_address, _], [worker_address, _]] = [Machine::Manager, Machine::Worker].map(Machine::addresses);
    let rules = [
        format!("ufw allow from {worker_address} to any port 2377 proto tcp"),
        format!("ufw allow from {manager_address} to any port 4789 proto udp"),
    ];
    laptop.expect(&format!("{ADD} root@two"), 1, &[&rules[0], &rules[1]]).await?;
    worker.run("! command -v swarmlite").await?;
    laptop.expect(&format!("{ADD} --firewall add root@one root@two"), 0, &["published ports bypass"]).await?;
    swarm.recover().await?;
    laptop.expect("curl --max-time 5 http://one:2377", TIMED_OUT, &[]).await?;
    swarm.keeps_containers(swarm.on_both("ufw reload")).await?;
    swarm.doctor_is_content().await?;

    let restrict = async {
        let label = "swarmlite.publish.allow-from";
        laptop
            .run(&format!("swarmlite service update --detach --label-add {label}=8080={worker_address} shop_web"))
            .await?;
        until("the port is closed", async || laptop.expect(&fetch_page("one:8080"), TIMED_OUT, &[]).await).await?;
        let request =
            format!("exec 3<>/dev/tcp/{manager_address}/8080; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3");
        worker.expect(&request, 0, &["HTTP/1."]).await?;
        laptop.run(&fetch_page(SITE)).await?;
        laptop.run(&format!("swarmlite service update --detach --label-rm {label} shop_web")).await.map(drop)
    };
    swarm.keeps_containers(restrict).await?;
    swarm.keeps_containers(swarm.on_both("ufw disable")).await
}

/// Starts firewalld under a running swarm, opens its ports, and reloads, restarts and stops it.
pub(crate) async fn firewalld(swarm: &Swarm) -> Outcome<()> {
    // The unit runs `firewall-cmd` to wait for the start, and stops firewalld if that times out.
    let patience = r"dir=/etc/systemd/system/firewalld.service.d; mkdir -p $dir
        printf '[Service]\nExecStartPost=\nTimeoutStartSec=500\n' >$dir/slow.conf";
    let wait = format!("{CALL_FIREWALLD} getDefaultZone");
    swarm.on_both(&format!("{patience}; systemctl enable firewalld; systemctl start firewalld; {wait}")).await?;
    // Docker registers its interfaces with firewalld only if firewalld runs when Docker starts.
    swarm.on_both("systemctl restart docker").await?;
    swarm.doctor_names("firewall", &["one", "firewall-cmd"]).await?;
    swarm.lab.correct_clocks().await?;
    swarm.laptop.run(&format!("{ADD} --firewall add root@one root@two")).await?;
    swarm.recover().await?;
    swarm.keeps_containers(swarm.on_both(&format!("{CALL_FIREWALLD} reload"))).await?;
    swarm.keeps_containers(swarm.on_both(&format!("systemctl restart firewalld; {wait}"))).await?;
    swarm.doctor_is_content().await?;
    swarm.keeps_containers(swarm.on_both("systemctl disable --now firewalld")).await
}
