# shellcheck shell=sh
# The steps of `swarmlite migrate` on one machine. Arguments: the step's name, and its arguments. Every step is safe to
# repeat.

umask 077
unset DOCKER_CONTEXT DOCKER_TLS DOCKER_TLS_VERIFY
saved=/var/lib/swarmlite-migration

engine() {
    timeout 60 docker info --format "$1"
}

# Runs a command up to 15 times, until it succeeds.
retry() {
    attempts=15
    until "$@"; do
        attempts=$((attempts - 1))
        [ "$attempts" -gt 0 ] || return 1
        sleep 0.1
    done
}

# Lists the ID and the service ID of task containers. A container from a `docker commit` of a task has the same labels,
# so the name must match too.
tasks() {
    listed=$(docker ps "$@" --format \
        '{{.ID}} {{.Names}} {{.Label "com.docker.swarm.task.name"}} {{.Label "com.docker.swarm.service.id"}}')
    echo "$listed" | awk 'NF == 4 && $2 == $3 { print $1, $4 }'
}

# Stops the tasks with a label, all at once. Standard input has a line "SERVICE-ID SECONDS" for each grace period.
stop_tasks() {
    periods=$(cat)
    running=$(tasks --filter "label=$1")
    printf '%s\n-\n%s\n' "$periods" "$running" | awk '
        $1 == "-" { is_task = 1 }
        NF == 2 && !is_task { period[$1] = $2 }
        NF == 2 && is_task { seconds = ($2 in period) ? period[$2] : 10; ids[seconds] = ids[seconds] " " $1 }
        END { for (seconds in ids) print seconds ids[seconds] }' |
        xargs -r -L 1 -P 0 docker stop -t >/dev/null ||
        [ -z "$(tasks --filter "label=$1")" ] || fail "some containers did not stop: see 'docker ps'"
}

# Removes the containers of the tasks with a label. `docker rm` fails for those that the engine is already removing.
remove_tasks() {
    deadline=$(($(date +%s) + 120))
    while :; do
        remaining=$(tasks --all --filter "label=$1")
        error=$(echo "$remaining" | cut -d ' ' -f 1 | xargs -r docker rm --force 2>&1 >/dev/null) && return
        [ "$(date +%s)" -lt "$deadline" ] || fail "$error"
        sleep 0.2
    done
}

stop_engine() {
    docker ps --quiet >>"$saved/standalone"
    systemctl stop docker.service 2>/dev/null
}

# Starts the engine, and the containers that ran before `stop_engine`.
start_engine() {
    [ -e "$saved/standalone" ] || return 0
    systemctl reset-failed docker.service
    systemctl start docker.service || fail "Docker Engine did not start: see 'journalctl -u docker'"
    # A container that was run with --rm no longer exists.
    xargs -r docker start <"$saved/standalone" >/dev/null 2>&1 || true
    rm "$saved/standalone"
}

# === Steps that change nothing ===

# Sends a GET request to the engine. `docker inspect` would add defaults to the specs.
step_get() {
    # The engine cancels a request when its input ends, so use a pipe that stays open.
    pipe=$(mktemp -d)
    mkfifo "$pipe/request"
    exec 8<>"$pipe/request"
    rm -r "$pipe"
    printf 'GET %s HTTP/1.0\r\n\r\n' "$1" >&8
    timeout 120 docker system dial-stdio <&8
}

step_list() {
    [ ! -d "$1" ] || ls "$1"
}

# Prints one block of a file in base64, or nothing if the file does not exist. Arguments: path, block size, index.
step_read() {
    [ ! -e "$1" ] || dd if="$1" bs="$2" skip="$3" count=1 iflag=fullblock status=none | base64 -w 0
}

# Prints the data keys without the private key that shares their file.
step_data_keys() {
    grep '^raft-dek' "$1/certificates/swarm-node.key"
}

# Prints the directories on standard input that contain files.
step_with_files() {
    while read -r directory; do
        [ -z "$(find "$directory" -type f -print -quit)" ] || echo "$directory"
    done
}

# Prints the filter table, or nothing if it cannot be read.
step_firewall() {
    PATH=$PATH:/usr/sbin:/sbin timeout 60 iptables -w -S 2>/dev/null || true
}

# Prints the machine's node ID in the Docker swarm, even if it has left.
step_node_id() {
    cat "$saved/node-id" 2>/dev/null || engine '{{.Swarm.NodeID}}'
}

step_check() {
    [ ! -e "$saved/left" ] && [ ! -e "$saved/phase" ] ||
        fail "it is part of another migration: use the manager that started it, or move $saved away"
    systemctl --quiet is-active docker.service || fail "Docker Engine does not run as docker.service: use 'migrate export'"
    has cmp && has diff && has find || fail "cmp, diff or find is missing: install the packages diffutils and findutils"
    ! grep -Eqs '^ *data-dir *=' /etc/swarmlite/daemon.toml || fail "remove data-dir from /etc/swarmlite/daemon.toml"
    # Old engines leaked tasks into this file, and it does not shrink.
    [ "$(stat -c %s "$1/worker/tasks.db")" -lt 1000000000 ] ||
        fail "$1/worker/tasks.db exceeds 1 GB: stop Docker Engine, delete that file, and start the engine again"
    needed=$(du -sk "$1" | awk '{ print 2 * $1 }')
    [ "$(df -Pk /var/lib | awk 'NR > 1 { print $4 }')" -gt "$needed" ] ||
        fail "the copies of $1 need $((needed / 1024)) MiB in /var/lib: free some disk space"
}

# === Migration ===

# Replaces a file of the migration with standard input. Arguments: its name and its checksum.
step_write() {
    mkdir -p "$saved"
    cat >"$saved/new"
    [ "$(checksum "$saved/new")" = "$2" ] || fail "the file arrived incomplete"
    sync "$saved/new"
    mv "$saved/new" "$saved/$1"
    sync "$saved"
}

# Arguments: an availability, and node IDs.
step_set_availability() {
    availability=$1
    shift
    for node; do
        timeout 60 docker node update --availability "$availability" -- "$node" >/dev/null
    done
}

# Copies Docker's state. Arguments: the state directory and the node ID.
step_save() {
    [ ! -e "$saved/left" ] || fail "another 'swarmlite migrate' has begun to stop this node"
    mkdir -p "$saved"
    rm -rf "$saved/swarm"
    mkdir -p "$saved/swarm/worker"
    # The task database contains registry logins, so `step_confirm_saved` copies it in encrypted form.
    checksum "$1/worker/tasks.db" >"$saved/tasks.checksum"
    find "$1/" -mindepth 1 -maxdepth 1 ! -name worker -exec cp --archive --sparse=always -t "$saved/swarm" {} +
    echo "$2" >"$saved/node-id"
}

# Saves the task database with the key on standard input. Prints "changed" if the copy of the state is out of date.
step_confirm_saved() {
    # Reading fails if the engine writes to the database meanwhile, which the checksum then shows.
    error=$(swarmlite migrate save-tasks "$1/worker/tasks.db" "$saved/tasks.db" 2>&1) || rm -f "$saved/tasks.db"
    if [ "$(checksum "$1/worker/tasks.db")" != "$(cat "$saved/tasks.checksum")" ] ||
        ! diff --recursive --brief --exclude worker "$1" "$saved/swarm" >/dev/null; then
        echo changed
        return
    fi
    [ -s "$saved/tasks.db" ] || fail "$error"
    sync --file-system "$saved"
}

step_discard() {
    [ ! -e "$saved/left" ] || fail "another 'swarmlite migrate' has begun to stop this node"
    rm -rf "$saved"
}

step_stop_docker_tasks() {
    [ -s "$saved/tasks.db" ] || fail "the copy of Docker's state in $saved is missing"
    touch "$saved/left"
    start_engine
    # Leaving the swarm would kill the containers.
    stop_tasks "com.docker.swarm.node.id=$(cat "$saved/node-id")"
}

has_released_networks() {
    ! ss -Hlunp 'sport = :7946' | grep -q '"dockerd"' || return 1
    networks=$(docker network ls --quiet --filter driver=overlay) && [ -z "$networks" ]
}

# Argument: the state directory. `docker info` is avoided, because it blocks on a manager without a quorum.
step_leave_docker() {
    if [ -e "$1/docker-state.json" ]; then
        cmp -s "$1/certificates/swarm-root-ca.crt" "$saved/swarm/certificates/swarm-root-ca.crt" ||
            fail "the engine has joined another Docker swarm: run 'docker swarm leave' on it"
        timeout 120 docker swarm leave --force >/dev/null || touch "$saved/stuck"
    fi
    # An engine whose agent hangs can never leave. Without docker-state.json, it starts outside the swarm.
    if [ -e "$saved/stuck" ]; then
        echo restarted
        rm -f "$1/docker-state.json"
        stop_engine
        start_engine
        find "${1:?}/" -mindepth 1 -delete
        rm "$saved/stuck"
    fi
    remove_tasks "com.docker.swarm.node.id=$(cat "$saved/node-id")"
    # If its peers leave at the same moment, the engine may keep the gossip port open until it exits.
    if ! retry has_released_networks; then
        echo restarted
        stop_engine
    fi
    start_engine
    has_released_networks || fail "the engine still has overlay networks or port 7946: see 'journalctl -u docker'"
}

# === Undo ===

step_check_undo() {
    [ -s "$saved/tasks.db" ] && [ -d "$saved/swarm" ] || fail "the copy of Docker's state in $saved is missing"
    if command -v openssl >/dev/null; then
        openssl x509 -checkend 600 -in "$saved/swarm/certificates/swarm-node.crt" >/dev/null ||
            fail "its certificate for the Docker swarm has expired, so that swarm cannot start again"
    fi
    for network in $(docker network ls --quiet --filter label=com.swarmlite.network); do
        names=$(docker ps --filter "network=$network" --format '{{.Names}} {{.Label "com.docker.swarm.task.name"}}' |
            awk '$1 != $2 { printf " %s", $1 }')
        [ -z "$names" ] || fail "disconnect these containers from the swarm's networks first:$names"
    done
}

step_stop_daemon() {
    systemctl stop swarmlite.socket swarmlite.service
}

# Removes the node's containers and networks, and sets its state aside. Volumes stay, including anonymous ones.
step_leave_swarmlite() {
    stop_tasks com.swarmlite.node
    swarmlite proxy --retire
    remove_tasks com.swarmlite.node
    docker network ls --quiet --filter label=com.swarmlite.network | xargs -r docker network rm >/dev/null
    swarmlite data-path --retire
    umount /run/swarmlite/* 2>/dev/null || true
    rm -rf /run/swarmlite
    if [ -e /var/lib/swarmlite/node.json ]; then
        # The directory itself may be a mount point.
        find /var/lib/swarmlite -mindepth 1 -maxdepth 1 -exec mv -t "$(mktemp -d "$saved/swarmlite.XXXX")" {} +
    fi
}

# Puts Docker's state back, and stops the engine, which reads it only at startup. Argument: the state directory.
# Standard input has the key of the task database.
step_restore() {
    if [ -e "$saved/restoring" ]; then
        # The last attempt was interrupted, so the engine may have started with a partial copy.
        systemctl stop docker.service 2>/dev/null
    else
        systemctl start docker.service
        state=$(engine '{{.Swarm.LocalNodeState}}')
        [ "$state" = inactive ] || return 0
        touch "$saved/restoring" "$saved/standalone"
        sync "$saved"
    fi
    mkdir -p "$1"
    find "${1:?}/" -mindepth 1 -delete
    cp --archive "$saved/swarm/." "$1"
    swarmlite migrate restore-tasks "$saved/tasks.db" "$1/worker/tasks.db"
    sync --file-system "$1"
    ! systemctl --quiet is-active docker.service || stop_engine
    rm "$saved/restoring"
}

# Standard input has the unlock key, if there is one.
step_start_docker() {
    start_engine
    [ "$(engine '{{.Swarm.LocalNodeState}}')" != locked ] || timeout 120 docker swarm unlock
}

# Arguments: a service ID and a node ID.
step_constrain() {
    timeout 60 docker service update --detach --no-resolve-image --constraint-add "node.id==$2" -- "$1" >/dev/null
}

step_finish_undo() {
    systemctl start swarmlite-network.service swarmlite.service
    [ ! -e "$saved" ] || mv "$saved" "$saved.undone-$(date +%Y%m%d-%H%M%S)"
}

step=$1
shift
"step_$step" "$@"
