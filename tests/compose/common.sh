# The functions that the steps of the tests share. `tests/tests/operations/compose/steps.rs` sets the variables:
#   WORK      a directory that all hosts see
#   LAPTOP    a directory that no engine or node sees
#   ENGINES   the address of each node's engine
#   MANAGER   the address of the manager's API
# `docker` uses the engine of the host outside the swarm.
set -euo pipefail

FILES=$(dirname "$0")
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1 COMPOSE_PROGRESS=quiet BUILDX_NO_DEFAULT_ATTESTATIONS=1 LC_ALL=C
umask 022

swarmlite() { "$SWARMLITE" -H "$MANAGER" "$@"; }

# on_server PROJECT SCRIPT: runs on the node that SERVER_PID identifies, in a checkout that no other host has.
on_server() {
    DOCKER_HOST=unix:///run/docker.sock nsenter --target "$SERVER_PID" --net --mount --uts --pid -- \
        sh -ec "mkdir -p \"\$HOST_DATA/$1\"; cd \"\$HOST_DATA/$1\"; $2"
}

fail() {
    echo "$*" >&2
    exit 1
}

# commit DIRECTORY MESSAGE
commit() {
    git -C "$1" add --all
    git -C "$1" -c user.name=Test -c user.email=test@example.org commit --quiet --allow-empty --message "$2"
}

# refused TEXT COMMAND…: the command must fail, and print the text.
refused() {
    local output
    if output=$("${@:2}" 2>&1); then fail "\`${*:2}\` succeeded: $output"; fi
    [[ $output == *"$1"* ]] || fail "\`${*:2}\` did not print \`$1\`: $output"
    echo "$output"
}

# eventually COMMAND…: repeats the command until it succeeds.
eventually() {
    local deadline=$((SECONDS + 300)) output
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || fail "\`$*\` timed out: $output"
        sleep 0.5
    done
}
