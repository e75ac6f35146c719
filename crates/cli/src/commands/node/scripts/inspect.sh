# shellcheck shell=sh
# Prints facts about the machine as KEY=VALUE lines. It installs and configures nothing.

has() {
    command -v "$1" >/dev/null
}

# shellcheck source=/dev/null
[ ! -r /etc/os-release ] || . /etc/os-release
echo "system=${ID:-} ${ID_LIKE:-}"
echo "architecture=$(uname -m)"
echo "libc=$(getconf GNU_LIBC_VERSION 2>/dev/null)"
echo "boot-id=$(cat /proc/sys/kernel/random/boot_id)"
[ ! -d /run/systemd/system ] || echo "has=systemd"
for program in ip dockerd docker nft swarmlite; do
    ! has "$program" || echo "has=$program"
done
[ ! -e /snap/bin/docker ] || echo "has=docker-snap"
df -Pk /usr /var/lib /var/cache | awk 'NR > 1 { print "free-kib=" $4 }'
if has ip; then
    ip -o address show up scope global | awk '!/ (temporary|deprecated) / { print "address=" $2, $4 }'
    ss -Hltun | awk '{ sub(/.*:/, "", $5); print "port=" $5 "/" $1 }'
fi
if has docker; then
    timeout 20 docker info --format 'engine={{.ServerVersion}} {{.Swarm.LocalNodeState}}' 2>/dev/null || true
fi
if [ "${SUDO_USER:-root}" != root ] && ! id -Gn "$SUDO_USER" | tr ' ' '\n' | grep -qx swarmlite; then
    echo "user-without-access=$SUDO_USER"
fi

case $(dpkg-query --show --showformat '${db:Status-Status}' swarmlite 2>/dev/null) in
    "" | not-installed | config-files) ;;
    *) echo "has=package" ;;
esac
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
        # Also report the checksum of the package that the running binary came from.
        sed -n "s/^$running /running=/p" /var/cache/swarmlite/installed 2>/dev/null || true
    fi
fi
echo "time=$(date +%s)"
