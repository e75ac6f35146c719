# shellcheck shell=sh
# Installs or upgrades Swarmlite from standard input, and restarts the daemon. Containers keep running.
# Arguments: "package" or "binary", the SHA-256 checksum, and for a binary the name and content of each systemd unit.

kind=$1 expected=$2
shift 2
mkdir -p /var/cache/swarmlite
if [ "$kind" = package ]; then upload=/var/cache/swarmlite/upload.deb; else upload=/usr/local/bin/.swarmlite.new; fi
trap 'rm -f "$upload"' EXIT
cat >"$upload" || fail "cannot write $upload: check the free disk space"
[ "$(checksum "$upload")" = "$expected" ] || fail "the file arrived incomplete or with the wrong checksum"

if [ "$kind" = package ]; then
    [ "$(dpkg-deb --field "$upload" Package)" = swarmlite ] || fail "the file is not a package of Swarmlite"
    prepare_apt
    # Different builds can have the same version.
    apt_install --reinstall "$upload"
    # The package has restarted the daemon, unless the machine's policy forbids packages to do so.
    pid=$(systemctl show --property MainPID --value swarmlite.service)
    cmp -s "/proc/$pid/exe" /usr/bin/swarmlite || restart=yes
else
    chmod 755 "$upload"
    new=$("$upload" --version) || fail "the binary does not run on this machine: pass a suitable one with --package"
    [ "${new% *}" = swarmlite ] || fail "the file is not a binary of Swarmlite"
    "$upload" daemon --help >/dev/null 2>&1 ||
        fail "the binary is only a client, so it cannot run a node: pass a full build or a .deb file with --package"
    if old=$(swarmlite --version 2>/dev/null) && dpkg --compare-versions "${new#* }" lt "${old#* }"; then
        fail "$old is installed, and cannot be downgraded to $new"
    fi
    groupadd --system --force swarmlite
    while [ $# -gt 0 ]; do
        printf %s "$2" >"/etc/systemd/system/.$1.new"
        mv "/etc/systemd/system/.$1.new" "/etc/systemd/system/$1"
        shift 2
    done
    sync "$upload"
    mv "$upload" /usr/local/bin/swarmlite
    systemctl daemon-reload
    systemctl --quiet enable swarmlite.socket swarmlite-network.service swarmlite.service
    if ! systemctl --quiet is-active swarmlite.socket; then
        # Stop the daemon first. If it created the socket itself, the socket unit cannot start while the daemon runs.
        systemctl stop swarmlite.service
        systemctl start swarmlite.socket
    fi
    # On a member of a swarm, the daemon replaces the data path process itself.
    [ -e /var/lib/swarmlite/node.json ] || systemctl start swarmlite-network.service
    restart=yes
fi
if [ -n "${restart:-}" ]; then
    systemctl restart swarmlite.service || fail "the daemon did not start: see 'journalctl -u swarmlite'"
fi
echo "$(checksum "$(command -v swarmlite)") $expected" >/var/cache/swarmlite/installed
