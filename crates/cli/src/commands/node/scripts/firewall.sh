# shellcheck shell=sh
# Prints the rules of an active ufw or firewalld, and the daemon's port settings, as KEY=VALUE lines.
# It changes nothing.

# Runs a program that reports whether a firewall is active, and sets `state`. A timeout does not mean that it is off.
ask() {
    command -v "$1" >/dev/null || return 1
    state=$(timeout 120 "$@" 2>/dev/null) && return
    case $? in
        124) fail "'$*' did not finish within 120 s" ;;
        # firewalld runs, but has failed to load its configuration (251), or is too busy to answer (254).
        251 | 254) fail "firewalld runs, but '$*' failed: see 'journalctl -u firewalld'" ;;
    esac
    return 1
}

if ask ufw status && printf '%s\n' "$state" | grep -qx 'Status: active'; then
    echo "active=ufw"
    sed -n 's/^### tuple ### /ufw-rule=/p' /etc/ufw/user.rules /etc/ufw/user6.rules 2>/dev/null || true
    ! grep -Eqs '^DEFAULT_INPUT_POLICY="?ACCEPT' /etc/default/ufw || echo "ufw-policy=accept"
fi
if ask firewall-cmd --state; then
    default=$(timeout 120 firewall-cmd --get-default-zone) || fail "firewall-cmd --get-default-zone failed"
    runtime=$(timeout 120 firewall-cmd --list-all-zones) || fail "firewall-cmd --list-all-zones failed"
    permanent=$(timeout 120 firewall-cmd --permanent --list-all-zones) || fail "firewall-cmd --list-all-zones failed"
    echo "active=firewalld"
    echo "default-zone=$default"
    printf '%s\n' "$runtime" | sed 's/^/runtime=/'
    printf '%s\n' "$permanent" | sed 's/^/permanent=/'
fi
{ ip -o route show default; ip -o -6 route show default; } 2>/dev/null |
    sed -n 's/.* dev \([^ ]*\).*/default-interface=\1/p'
grep -Es '^ *(advertise-addr|listen-addr|(gossip|data-path|https?)-port) *=' /etc/swarmlite/daemon.toml |
    tr -d "\"' " | sed 's/#.*//; s/^/setting=/'
