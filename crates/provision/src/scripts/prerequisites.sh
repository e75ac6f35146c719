# shellcheck shell=sh
# Installs Docker Engine, its CLI and nftables from the machine's repositories, if they are missing.

! is_podman || fail "the docker command is Podman, not Docker Engine: remove the package podman-docker"
# An engine with containers counts as installed, even outside the search path. A second one would take its socket.
# shellcheck disable=SC2317,SC2329 # `has` finds the function.
[ -z "$(timeout 20 docker ps -aq 2>/dev/null)" ] || dockerd() { :; }
set --
case $(package_manager) in
    apt)
        prepare_apt
        if ! has dockerd; then
            # docker.io only recommends ca-certificates and apparmor, but the engine needs them to pull images and to
            # start containers.
            set -- docker.io ca-certificates
            ! grep -qs Y /sys/module/apparmor/parameters/enabled || set -- "$@" apparmor
        fi
        # Since Debian 13, the CLI is a separate package.
        if ! has docker && apt-cache show docker-cli 2>/dev/null | grep -q '^Package:'; then
            set -- "$@" docker-cli
        fi
        has nft || set -- "$@" nftables
        [ $# = 0 ] || apt_install "$@"
        ;;
    dnf)
        if ! has dockerd || ! has docker; then
            engine=$(dnf_engine) || fail "dnf cannot read its repositories: see 'dnf makecache'"
            [ -n "$engine" ] ||
                fail "no repository has Docker Engine: add Docker's repository (https://docs.docker.com/engine/install/)"
            has dockerd || set -- "$engine"
            if [ "$engine" = docker-ce ]; then cli=docker-ce-cli; else cli=docker-cli; fi
            # Amazon Linux and older releases of Fedora have the CLI in the engine's package.
            if ! has docker && dnf_query 300 "$cli" | grep -q "^$cli "; then
                set -- "$@" "$cli"
            fi
        fi
        if lacks_modules; then
            modules=$(dnf_modules) || fail "dnf cannot read its repositories: see 'dnf makecache'"
            [ -n "$modules" ] || fail "Docker Engine needs kernel-modules-extra, which no repository has for the" \
                "running kernel: run 'dnf install kernel-modules-extra', and reboot into the new kernel"
            set -- "$@" "$modules"
        fi
        has nft || set -- "$@" nftables
        [ $# = 0 ] || dnf_install "$@"
        ;;
esac
for program in dockerd docker nft; do
    has "$program" || fail "$program is missing: install Docker Engine, its CLI and nftables manually"
done
# While its prerequisites were missing, each `docker` command started the engine through its socket. After a few such
# failures, systemd refuses to start it for a minute.
systemctl reset-failed docker.service 2>/dev/null || true
systemctl start docker.service || fail "Docker Engine did not start: see 'journalctl -u docker'"
