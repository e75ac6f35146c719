# shellcheck shell=sh
# Installs Docker Engine, its CLI and nftables from the distribution, if they are missing.

prepare_apt
set --
if ! command -v dockerd >/dev/null; then
    # docker.io only recommends ca-certificates and apparmor, but the engine needs them to pull images and to start
    # containers.
    set -- docker.io ca-certificates
    ! grep -qs Y /sys/module/apparmor/parameters/enabled || set -- "$@" apparmor
fi
# Since Debian 13, the CLI is a separate package.
if ! command -v docker >/dev/null && apt-cache show docker-cli 2>/dev/null | grep -q '^Package:'; then
    set -- "$@" docker-cli
fi
command -v nft >/dev/null || set -- "$@" nftables
[ $# = 0 ] || apt_install "$@"
systemctl start docker.service || fail "Docker Engine did not start: see 'journalctl -u docker'"
