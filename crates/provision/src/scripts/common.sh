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

has() {
    command -v "$1" >/dev/null
}

flock --version >/dev/null 2>&1 || fail "the system is not supported, because /usr/bin has no flock of util-linux:" \
    "install util-linux, or set up Swarmlite manually on a system such as NixOS. Nodes need glibc, not musl"

# A script keeps running if its SSH connection is lost. Wait for it, so that a repeated command sees its result.
exec 9>/run/swarmlite-setup.lock
flock --wait 600 9 || fail "another 'swarmlite node add', 'node upgrade' or 'migrate' is running on this machine"

# Prints "apt", "dnf" or nothing. Some RPM systems have apt as a tool, with an empty database.
package_manager() {
    if has apt-get && dpkg-query --show dpkg >/dev/null 2>&1; then echo apt; elif has dnf; then echo dnf; fi
}

# Runs a package tool, and waits up to 5 minutes for its locks, which a new machine often holds after it boots.
package_tool() {
    attempts=150
    until output=$("$@" 2>&1 </dev/null 9>&-); do
        attempts=$((attempts - 1))
        case $output in
            *"Could not get lock"* | *" locked by "*" process"* | *"create transaction lock"*"temporarily"*)
                [ "$attempts" -gt 0 ] && sleep 2 && continue
                ;;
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

dnf_install() {
    package_tool dnf install -y --setopt=install_weak_deps=False "$@" || fail "dnf install failed"
}

# Prints "NAME VERSION" for the available packages with these names. Arguments: a timeout in seconds, and the names.
dnf_query() {
    seconds=$1
    shift
    timeout "$seconds" dnf repoquery -q -y --queryformat '%{name} %{version}\n' "$@" </dev/null 9>&-
}

# Prints the name of dnf's package of Docker Engine, if there is one. Only exact names count, because on Enterprise
# Linux `dnf install docker` selects podman-docker.
dnf_engine() {
    available=$(dnf_query 300 moby-engine docker docker-ce) || return 1
    for name in moby-engine docker docker-ce; do
        if echo "$available" | grep -q "^$name "; then
            echo "$name"
            break
        fi
    done
}

# Succeeds if Docker Engine cannot start, because the kernel lacks the modules of iptables. Enterprise Linux 10 has them
# in a separate package. A container has no modules of its own, and an engine that runs does not need them.
lacks_modules() {
    [ -d "/lib/modules/$(uname -r)" ] && [ ! -d /sys/module/xt_addrtype ] && has modprobe &&
        ! modprobe --dry-run --quiet xt_addrtype && ! timeout 20 docker info >/dev/null 2>&1
}

# Prints the package with those modules for the running kernel, if dnf has it. Without the version, dnf would install
# the modules of the newest kernel. A variant of the kernel, such as +64k, has its own package.
dnf_modules() {
    release=$(uname -r)
    case $release in
        *+*) package=kernel-${release##*+}-modules-extra-${release%+*} ;;
        *) package=kernel-modules-extra-$release ;;
    esac
    available=$(dnf_query 300 "$package") || return 1
    ! echo "$available" | grep -q '^kernel.*-modules-extra ' || echo "$package"
}

# Succeeds if the `docker` command is a wrapper of Podman, or a link to it.
is_podman() {
    has docker && { readlink -f "$(command -v docker)" | sed 's,.*/,,'; timeout 20 docker --version 2>&1; } | grep -qi podman
}

# Prints the first version on standard input that is at least 0.14, which backups need. Fails if there is none.
suitable_restic() {
    awk -F . '$1 + 0 > 0 || $2 + 0 >= 14 { print; exit }' | grep .
}

# Prints the SHA-256 checksum of a file.
checksum() {
    sha256sum <"$1" | cut -d ' ' -f 1
}
