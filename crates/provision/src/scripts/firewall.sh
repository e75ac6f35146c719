# shellcheck shell=sh
# Prints the rules of the active firewall, and the daemon's port settings, as KEY=VALUE lines.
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

# Prints the file that an enabled unit loads at boot. Arguments: the key, the unit and the file.
saved() {
    [ -f "$3" ] && systemctl --quiet is-enabled "$2" 2>/dev/null || return 1
    echo "$1-file=$(readlink -f "$3")"
    awk -v key="$1" '{ print key "-saved=" $0 }' "$3"
}

# Prints the rules of iptables or ip6tables. Arguments: that name, and the suffix of Debian's file.
plain_iptables() {
    ask "$1-save" -t filter || return 0
    printf '%s\n' "$state" | sed -n "s/^[^#]/$1=&/p"
    saved "$1" netfilter-persistent "/etc/iptables/rules.$2" || saved "$1" "$1" "/etc/sysconfig/$1" ||
        saved "$1" "$1" "/etc/iptables/$1.rules" || true
}

plain_nftables() {
    ask nft list tables || return 0
    printf '%s\n' "$state" | while read -r _ family name; do
        case $name in '' | swarmlite* | docker-bridges) continue ;; esac
        timeout 120 nft --stateless --terse list table "$family" "$name" 2>/dev/null | sed 's/^/nft=/'
    done
    saved nft nftables /etc/sysconfig/nftables.conf || saved nft nftables /etc/nftables.conf || true
}

is_managed=
if ask ufw status && printf '%s\n' "$state" | grep -qx 'Status: active'; then
    is_managed=yes
    echo "active=ufw"
    sed -n 's/^### tuple ### /ufw-rule=/p' /etc/ufw/user.rules /etc/ufw/user6.rules 2>/dev/null || true
    ! grep -Eqs '^DEFAULT_INPUT_POLICY="?ACCEPT' /etc/default/ufw || echo "ufw-policy=accept"
fi
if ask firewall-cmd --state; then
    default=$(timeout 120 firewall-cmd --get-default-zone) || fail "firewall-cmd --get-default-zone failed"
    runtime=$(timeout 120 firewall-cmd --list-all-zones) || fail "firewall-cmd --list-all-zones failed"
    permanent=$(timeout 120 firewall-cmd --permanent --list-all-zones) || fail "firewall-cmd --list-all-zones failed"
    is_managed=yes
    echo "active=firewalld"
    echo "default-zone=$default"
    printf '%s\n' "$runtime" | sed 's/^/runtime=/'
    printf '%s\n' "$permanent" | sed 's/^/permanent=/'
fi
if [ -z "$is_managed" ]; then
    plain_iptables iptables v4
    plain_iptables ip6tables v6
    plain_nftables
fi
{ ip -o route show default; ip -o -6 route show default; } 2>/dev/null |
    sed -n 's/.* dev \([^ ]*\).*/default-interface=\1/p'
grep -Es '^ *(advertise-addr|listen-addr|(gossip|data-path|https?)-port) *=' /etc/swarmlite/daemon.toml |
    tr -d "\"' " | sed 's/#.*//; s/^/setting=/'
