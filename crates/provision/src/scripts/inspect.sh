# shellcheck shell=sh
# Prints facts about the machine as KEY=VALUE lines. It installs and configures nothing.

# Succeeds if files can be created in a directory, or if the directory itself can be created.
is_writable() {
    if [ -e "$1" ]; then [ -w "$1" ]; else is_writable "$(dirname "$1")"; fi
}

# Prints a JSON array for each container and each volume of a Compose project.
compose_projects() {
    project=com.docker.compose.project
    name="{{json (.Label \"$project\")}}"
    state='{{json (.Label "com.docker.swarm.task.id")}},{{json .State}},{{json .Ports}}'
    files="{{json (.Label \"$project.working_dir\")}},{{json (.Label \"$project.config_files\")}}"
    timeout 20 docker ps --all --filter label=com.docker.compose.oneoff=False \
        --format "compose=[$name,$state,$files]" 2>/dev/null | awk '!seen[$0]++ && ++count <= 300'
    timeout 20 docker volume ls --filter "label=$project" --format "compose=[$name]" 2>/dev/null | sort -u | head -n 300
}

echo "architecture=$(uname -m)"
echo "hostname=$(uname -n)"
echo "libc=$(getconf GNU_LIBC_VERSION 2>/dev/null)"
! ldd --version 2>&1 | grep -q '^musl' || echo "has=musl"
# The 32-bit Raspberry Pi OS has a 64-bit kernel, which is what uname reports.
if [ "$(getconf LONG_BIT 2>/dev/null)" = 32 ] && [ ! -e /lib/ld-linux-aarch64.so.1 ] &&
    [ ! -e /lib64/ld-linux-x86-64.so.2 ]; then
    echo "has=32-bit"
fi
echo "boot-id=$(cat /proc/sys/kernel/random/boot_id)"
[ ! -d /run/systemd/system ] || echo "has=systemd"
for program in ip dockerd docker nft restic rpm swarmlite; do
    ! has "$program" || echo "has=$program"
done
[ ! -e /snap/bin/docker ] || echo "has=docker-snap"
if has restic && ! timeout 20 restic version 2>/dev/null | cut -d ' ' -f 2 | suitable_restic >/dev/null; then
    echo "has=old-restic"
fi
manager=$(package_manager)
[ -z "$manager" ] || echo "has=$manager"
if [ "$manager" = dnf ] && ! has dockerd && engine=$(dnf_engine 2>/dev/null) && [ -z "$engine" ]; then
    echo "has=no-engine-package"
fi
if [ "$manager" = dnf ] && lacks_modules && modules=$(dnf_modules 2>/dev/null) && [ -z "$modules" ]; then
    echo "has=no-modules-package"
fi
for directory in /usr/bin /usr/local/bin /etc/systemd/system; do
    is_writable "$directory" || echo "read-only=$directory"
done
df -Pk /usr /var/lib /var/cache | awk 'NR > 1 { print "free-kib=" $4 }'
if has ip; then
    ip -o address show up scope global | awk '!/ (temporary|deprecated) / { print "address=" $2, $4 }'
    ip -4 route show | awk '$1 ~ /\// && n++ < 100 { print "route=" $1 }'
    ss -Hltun | awk '{ sub(/.*:/, "", $5); print "port=" $5 "/" $1 }'
fi
if is_podman; then
    echo "has=podman-docker"
elif has docker; then
    timeout 20 docker info --format 'engine={{.ServerVersion}} {{.Swarm.LocalNodeState}}' 2>/dev/null &&
        compose_projects
fi
if [ "${SUDO_USER:-root}" != root ] && ! id -Gn "$SUDO_USER" | tr ' ' '\n' | grep -qx swarmlite; then
    echo "user-without-access=$SUDO_USER"
fi

case $(dpkg-query --show --showformat '${db:Status-Status}' swarmlite 2>/dev/null) in
    "" | not-installed | config-files) ;;
    *) echo "has=package" ;;
esac
if [ "$manager" != apt ] && rpm --query --quiet swarmlite 2>/dev/null; then
    echo "has=rpm-package"
fi
[ ! -e /var/lib/swarmlite/node.json ] || echo "has=state"
! grep -Eqs '^ *advertise-addr *=' /etc/swarmlite/daemon.toml || echo "has=advertise-addr"
if has swarmlite; then
    ! swarmlite join --help | grep -q -e --token-stdin || echo "has=token-stdin"
    printf 'swarm=%s\n' "$(timeout 20 swarmlite info --format '{{json .Swarm}}' 2>/dev/null)"
    pid=$(systemctl show --property MainPID --value swarmlite.service 2>/dev/null) || pid=0
    if [ "$pid" != 0 ]; then
        running=$(checksum "/proc/$pid/exe")
        echo "daemon-pid=$pid"
        echo "running=$running"
        echo "release=$(timeout 20 "/proc/$pid/exe" --version 2>/dev/null)"
        # Also report the checksum of the package that the running binary came from.
        sed -n "s/^$running /running=/p" /var/cache/swarmlite/installed 2>/dev/null || true
    fi
fi
echo "time=$(date +%s)"
