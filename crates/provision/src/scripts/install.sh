# shellcheck shell=sh
# Installs or upgrades Swarmlite from standard input, and restarts the daemon. Containers keep running.
# Arguments: "deb", "rpm" or "binary", the SHA-256 checksum, and for a binary the name and content of each other file.

# Gives a file the SELinux label of its final path.
relabel() {
    ! has restorecon || restorecon "$1" || true
}

kind=$1 expected=$2
shift 2
mkdir -p /var/cache/swarmlite
upload=/var/cache/swarmlite/upload.$kind
if [ "$kind" = binary ]; then
    mkdir -p /usr/local/bin
    upload=/usr/local/bin/.swarmlite.new
fi
trap 'rm -f "$upload"' EXIT
cat >"$upload" || fail "cannot write $upload: check the free disk space"
[ "$(checksum "$upload")" = "$expected" ] || fail "the file arrived incomplete or with the wrong checksum"

if [ "$kind" != binary ]; then
    # Different builds can have the same version, so both kinds of package are reinstalled.
    if [ "$kind" = deb ]; then
        [ "$(dpkg-deb --field "$upload" Package)" = swarmlite ] || fail "the file is not a package of Swarmlite"
        prepare_apt
        apt_install --reinstall "$upload"
    else
        [ "$(rpm --query --queryformat '%{NAME}' --package "$upload")" = swarmlite ] ||
            fail "the file is not a package of Swarmlite"
        # Unlike dnf, rpm refuses a downgrade, and needs no repository.
        # RPM 6 requires an OpenPGP signature by default. A release signs its checksums instead, and they were checked.
        package_tool rpm --upgrade --replacepkgs --replacefiles --nosignature "$upload" || fail "rpm --upgrade failed"
    fi
    # The package has restarted the daemon, unless the machine's policy forbids packages to do so.
    pid=$(systemctl show --property MainPID --value swarmlite.service)
    [ "$(checksum "/proc/$pid/exe" 2>/dev/null)" = "$(checksum /usr/bin/swarmlite)" ] || restart=yes
else
    chmod 755 "$upload"
    new=$("$upload" --version) || fail "the binary does not run on this machine: pass a suitable one with --package"
    [ "${new% *}" = swarmlite ] || fail "the file is not a binary of Swarmlite"
    "$upload" daemon --help >/dev/null 2>&1 ||
        fail "the binary is only a client, so it cannot run a node: pass a full build or a .deb file with --package"
    # With a tilde, a pre-release sorts before its release.
    if old=$(swarmlite --version 2>/dev/null) && ! printf '%s\n' "$old" "$new" | sed 's/-/~/' | sort -CV; then
        fail "$old is installed, and cannot be downgraded to $new"
    fi
    groupadd --system --force swarmlite
    while [ $# -gt 0 ]; do
        file=/etc/systemd/system/$1
        # needrestart may be installed later.
        [ "$1" != needrestart.conf ] || file=/etc/needrestart/conf.d/swarmlite.conf
        mkdir -p "${file%/*}"
        printf %s "$2" >"${file%/*}/.$1.new"
        mv "${file%/*}/.$1.new" "$file"
        relabel "$file"
        shift 2
    done
    sync "$upload"
    mv "$upload" /usr/local/bin/swarmlite
    relabel /usr/local/bin/swarmlite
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
