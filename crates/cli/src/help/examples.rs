//! The examples in the help, the man pages and the CLI reference. A test parses each of them.

/// A command line that shows one use of a command.
pub(super) struct Example {
    /// The path of the command, such as `service create`.
    pub(super) command: &'static str,
    /// A description of what the example does.
    pub(super) purpose: &'static str,
    arguments: &'static str,
}

// === impl Example ===

impl Example {
    /// Returns the complete command line.
    pub(super) fn line(&self) -> String {
        format!("swarmlite {} {}", self.command, self.arguments).trim_end().to_owned()
    }
}

const fn example(command: &'static str, purpose: &'static str, arguments: &'static str) -> Example {
    Example { command, purpose, arguments }
}

/// All examples. A command shows its examples in this order.
pub(super) const EXAMPLES: &[Example] = &[
    example("deploy", "Build and deploy the project in this directory", ""),
    example(
        "deploy",
        "Deploy it as the stack staging, with an override file",
        "-c compose.yaml -c staging.yaml staging",
    ),
    example("status", "Check the stack shop from any directory", "shop"),
    example("logs", "Follow the logs of two services", "--follow --tail 20 web worker"),
    example("rollback", "Return to the previous good version; repeat it to go further back", ""),
    example("dev up", "Start three managers and two workers on this host", ""),
    example("dev up", "Try Swarmlite without Docker, with simulated containers", "--engine embedded"),
    example("dev kill", "Test failover by simulating a power failure of the leader", "leader --containers"),
    example("migrate", "Check a Docker swarm without changing it", "--plan root@manager1"),
    example("migrate", "Convert all nodes of a Docker swarm to Swarmlite", "root@manager1"),
    example("migrate", "Return to Docker Swarm", "--undo root@manager1"),
    example("migrate import", "Preview an import in which node db2 replaces db1", "--plan --node db1=db2 swarm.export"),
    example("init", "Create a swarm whose other nodes reach this manager at 10.0.0.1", "--advertise-addr 10.0.0.1"),
    example("init", "Recover from lost quorum by making this node the only manager", "--force-new-cluster"),
    example(
        "swarm init",
        "Create a swarm whose other nodes reach this manager at 10.0.0.1",
        "--advertise-addr 10.0.0.1",
    ),
    example("swarm init", "Recover from lost quorum by making this node the only manager", "--force-new-cluster"),
    example(
        "join",
        "Join with a token from 'swarmlite swarm join-token worker' on a manager",
        "--token TOKEN 10.0.0.1:2377",
    ),
    example(
        "swarm join",
        "Join with a token from 'swarmlite swarm join-token worker' on a manager",
        "--token TOKEN 10.0.0.1:2377",
    ),
    example("swarm join-token", "Print the command that adds a worker", "worker"),
    example("swarm join-token", "Replace the manager token, so that the old one stops working", "--rotate manager"),
    example("swarm join-token create", "Let one worker join within the next hour", "--ttl 1h --uses 1 worker"),
    example("swarm update", "Serve HTTP routes on the managers", "--route-nodes managers"),
    example("swarm update", "Get TLS certificates for routes from Let's Encrypt", "--acme-server letsencrypt"),
    example("swarm update", "Require an unlock key whenever a manager restarts", "--autolock"),
    example(
        "swarm update",
        "Store backups in an S3 bucket, with the credentials in the secret named backup",
        "--policy backup-repository=s3:https://s3.example.org/backups --policy backup-secret=backup",
    ),
    example("swarm ca", "Replace the root CA and the certificates of all nodes", "--rotate"),
    example(
        "node add",
        "Add three managers, creating a swarm if you have none",
        "--manager root@one root@two root@three",
    ),
    example("node add", "Add machines of any architecture from a release", "--release ./v0.5.0 root@four root@five"),
    example("node add", "Add a worker of another architecture", "--package swarmlite_0.5.0-1_arm64.deb admin@four"),
    example(
        "node add",
        "Print cloud-init user data that joins new cloud instances as workers",
        "--print-cloud-init --package-url https://example.org/swarmlite",
    ),
    example("node upgrade", "Show which nodes do not yet run the same binary as this client", "--plan"),
    example("node upgrade", "Upgrade all nodes from a package file", "--package swarmlite_0.5.0-1_amd64.deb"),
    example("node ls", "List only the managers", "--filter role=manager"),
    example(
        "node update",
        "Move all tasks off a node before maintenance; check with 'swarmlite volume ls' that their volumes follow",
        "--availability drain node2",
    ),
    example("node update", "Add a label for use in placement constraints", "--label-add zone=east node2"),
    example("node rebalance", "Preview which tasks would move", "--plan"),
    example("stack deploy", "Deploy a stack named shop, and wait until it is running", "-c compose.yaml --wait shop"),
    example(
        "stack deploy",
        "Preview a deployment that also removes services missing from the file",
        "-c compose.yaml --prune --plan shop",
    ),
    example(
        "stack deploy",
        "Deploy a copy of the stack shop with its data, for three days",
        "-c compose.yaml --data-from shop --ttl 3d shop-pr-42",
    ),
    example(
        "stack config",
        "Check two Compose files and print the merged result",
        "-c compose.yaml -c production.yaml",
    ),
    example("stack history", "Show what version 7 changed", "--diff 7 shop"),
    example("stack logs", "Search the last hour of all services", "--since 1h --grep timeout shop"),
    example("stack rollback", "Undo the last deployment, and wait for the result", "--wait shop"),
    example("stack rollback", "Show what a return to version 4 would change", "--to 4 --plan shop"),
    example("stack stop", "Take a stack offline, and show visitors your own page", "--page maintenance.html shop"),
    example("stack rm", "Remove a stack, and wait until its tasks have stopped", "--detach=false shop"),
    example("stack rm", "Remove a stack, and delete the data in its volumes", "--volumes shop"),
    example(
        "service create",
        "Run three replicas, with container port 80 on port 8080 of every node",
        "--name web --replicas 3 --publish 8080:80 nginx",
    ),
    example(
        "service create",
        "Serve a host name through the built-in reverse proxy",
        "--name shop --route shop.example.org=80 nginx",
    ),
    example("service create", "Keep data in a named volume", "--name db --mount type=volume,src=db,dst=/data redis"),
    example(
        "service update",
        "Roll out a new image, starting each new task before stopping the old one",
        "--image nginx:1.27 --update-order start-first web",
    ),
    example(
        "service update",
        "Preview the effect of setting an environment variable",
        "--env-add LOG_LEVEL=debug --plan web",
    ),
    example("service update", "Restart all tasks", "--force web"),
    example("service scale", "Set the number of replicas of two services", "web=5 api=2"),
    example("service rollback", "Undo the last update of a service", "web"),
    example(
        "service ps",
        "List the current tasks of a service, without its history",
        "--filter desired-state=running web",
    ),
    example("service logs", "Print the last 100 lines of all tasks, and follow new output", "--follow --tail 100 web"),
    example("service port-forward", "Reach a database at 127.0.0.1:15432", "db 15432:5432"),
    example("service cp", "Copy a directory from the second replica of the service web", "web.2:/etc/nginx ./conf"),
    example("service cp", "Copy a file to the first running task", "dump.sql db:/tmp"),
    example("service exec", "Open a shell in the second replica of the service web", "-it web.2 sh"),
    example("service run", "Open a console with the settings of the service shop_web", "-it shop_web rails console"),
    example("service why", "Find out why replicas are missing or an update is stuck", "web"),
    example("task why", "Diagnose a task by the ID that 'swarmlite service ps' shows", "u4k2v9x1c7mq"),
    example("network create", "Create a network that connects services across nodes", "--driver overlay backend"),
    example(
        "network create",
        "Encrypt the traffic, and let standalone containers connect too",
        "--driver overlay --opt encrypted --attachable tools",
    ),
    example("network check", "Test the connections between one node and all others", "node2"),
    example("network why", "Find out why the service web cannot reach the service db", "web db"),
    example("image push", "Send an image from your Docker Engine to the swarm", "shop:1.4"),
    example("image ls", "Show the pushed images and the services that use them", ""),
    example("image rm", "Remove an image that no service uses", "shop:1.3"),
    example(
        "access grant",
        "Let an SSH key deploy the stack shop and its previews",
        "ci --role deploy --stack shop --stack 'shop-pr-*' --host '*.shop.example.org' --ssh-key ci.pub",
    ),
    example("access grant", "Let the same user also read logs", "ci --logs"),
    example("access revoke", "Take away one stack", "ci --stack 'shop-pr-*'"),
    example("access revoke", "Take away all access, and close the user's connections", "ci"),
    example("audit", "Show the last 30 days of a stack", "--since 30d --stack shop"),
    example("audit", "Print the last requests of a user for a script", "--user ci --tail 20 --format json"),
    example("alert ls", "Show the current problems, and whether the webhook received them", ""),
    example("alert test", "Check that alerts arrive", ""),
    example("volume ls", "Show each volume's node, size, services and last backup", ""),
    example("volume inspect", "Print the state of a volume's backups", "--format '{{.Backup.Health}}' db-data"),
    example("volume move", "Preview the amount of data to copy and the downtime", "--plan db-data node3"),
    example("volume move", "Move a volume, and wait until its task runs on the new node", "db-data node3"),
    example("volume backup", "Back up a volume, and wait for the result", "db-data"),
    example("volume backups", "List the backups that you can restore", "db-data"),
    example("volume restore", "Restore the newest backup that is at least two hours old", "--at 2h db-data"),
    example("volume restore", "Restore the newest backup on another node", "--node node2 db-data"),
    example("volume restore", "Restore one backup into a new volume", "--from db-data --backup d8a4b163 scratch"),
    example("volume verify", "Prove that the newest backup restores", "db-data"),
    example("volume revert", "Continue from the copy that a move left on node1", "--node node1 db-data"),
    example("volume cancel", "Stop a move, and keep the volume on its current node", "db-data"),
    example("volume rm", "Delete the old copy after a move", "--stale db-data"),
    example("volume rm", "Delete all data of a volume that no service uses", "db-data"),
    example("secret create", "Create a secret from a file", "db-password password.txt"),
    example("secret update", "Replace the content of a secret", "db-password new-password.txt"),
    example("config create", "Create a config from a file", "site nginx.conf"),
    example(
        "backup setup",
        "Protect all data with an S3 bucket; AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY have its credentials",
        "s3:https://s3.example.org/backups",
    ),
    example("backup setup", "Use a directory that all nodes share", "--recovery-file /media/usb/shop.env /mnt/backups"),
    example("backup run", "Back up the project in this directory", ""),
    example("backup ls", "List the backups of the stack shop", "shop"),
    example(
        "backup restore",
        "Return the project's data to the newest backup that is at least two hours old",
        "--at 2h",
    ),
    example("backup check", "Read all data in the backup repository to find damage", ""),
    example("backup create", "Back up the swarm, and print a new key that you need to restore it", "swarm.bak"),
    example("backup generate-key", "Print a key for scheduled backups of the swarm's state", ""),
    example("backup upload", "Back up the swarm's state to the repository before an upgrade", ""),
    example("backup verify", "Check a backup with its key", "--key-file backup.key swarm.bak"),
    example("restore", "Restore a backup on a new host while its daemon is stopped", "--key-file backup.key swarm.bak"),
    example(
        "restore",
        "Read the backup from standard input, such as the output of 'restic dump'",
        "--key-file backup.key -",
    ),
    example("doctor", "Check every node, and exit with 1 if there is a problem", ""),
    example("doctor", "Print the findings for a script", "--format json"),
    example("debug bundle", "Write a file to attach to a bug report", "--output bundle.tar.gz"),
    example("dashboard", "Serve the dashboard on this host, and print a link that signs you in", ""),
    example("dashboard login create", "Give a user read-only access for a day", "--viewer --ttl 24h alice"),
    example(
        "events",
        "Show the service events of the last ten minutes, and follow new ones",
        "--since 10m --filter type=service",
    ),
    example("simulate", "Check whether the other nodes have capacity if node2 fails", "--kill node2"),
    example("simulate", "Combine several changes", "--drain node3 --scale web=10"),
    example("daemon", "Run a node that serves /health and /metrics on a local port", "--health-addr 127.0.0.1:2378"),
    example("verify-release", "Check the files that you downloaded to a directory", "./v0.5.0"),
    example("completion", "Print the script for Bash; load it with: source <(swarmlite completion bash)", "bash"),
];
