#!/bin/sh
# The beginning of every script that `node add`, `node upgrade` and `migrate` run on a machine, as root.
set -eu
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C
export SWARMLITE_HOST=unix:///run/swarmlite.sock DOCKER_HOST=unix:///var/run/docker.sock
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
umask 022

fail() {
    echo "$*" >&2
    exit 1
}

# A script keeps running if its SSH connection is lost. Wait for it, so that a repeated command sees its result.
exec 9>/run/swarmlite-setup.lock
flock --wait 600 9 || fail "another 'swarmlite node add', 'node upgrade' or 'migrate' is running on this machine"

# Runs apt-get or dpkg, and waits up to 5 minutes for their locks, which a new machine often holds after it boots.
package_tool() {
    attempts=150
    until output=$("$@" 2>&1 </dev/null 9>&-); do
        attempts=$((attempts - 1))
        case $output in
            *"Could not get lock"* | *" locked by "*" process"*) [ "$attempts" -gt 0 ] && sleep 2 && continue ;;
        esac
        printf '%s\n' "$output" | tail -n 10 >&2
        return 1
    done
}

# Completes an interrupted installation, and updates the package lists.
prepare_apt() {
    package_tool dpkg --force-confdef --force-confold --configure --pending || fail "dpkg --configure failed"
    # Ignore errors, because one broken repository makes the whole update fail. If a required package is unavailable as
    # a result, apt_install reports that.
    package_tool apt-get update -q 2>/dev/null || true
}

apt_install() {
    package_tool apt-get install -q -y --no-install-recommends --no-remove \
        -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold "$@" || fail "apt-get install failed"
}

# Prints the SHA-256 checksum of a file.
checksum() {
    sha256sum <"$1" | cut -d ' ' -f 1
}
