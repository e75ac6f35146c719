# Shell functions that change a host's network settings as other software does. Run them only in a test's namespace.
# The VPN functions take the name of an existing interface, and a range to route through it with an optional next hop.

# Tailscale 1.98 and later.
tailscale_routing() {
    sysctl -qw net.ipv4.conf.all.src_valid_mark=1
    ip rule add pref 5210 fwmark 0x80000/0xff0000 lookup main
    ip rule add pref 5230 fwmark 0x80000/0xff0000 lookup default
    ip rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
    ip rule add pref 5270 lookup 52
    ip route add $2 dev $1 table 52
}

tailscale_iptables() {
    tailscale_routing "$@"
    bits='--nfmask 0xff0000 --ctmask 0xff0000'
    iptables -t mangle -I PREROUTING -m conntrack --ctstate ESTABLISHED,RELATED -m connmark ! --mark 0/0xff0000 \
        -j CONNMARK --restore-mark $bits
    iptables -t mangle -I OUTPUT -m conntrack --ctstate NEW -m mark ! --mark 0/0xff0000 -j CONNMARK --save-mark $bits
    iptables -N ts-forward
    iptables -A ts-forward -i $1 -j MARK --set-mark 0x40000/0xff0000
    iptables -A ts-forward -m mark --mark 0x40000/0xff0000 -j ACCEPT
    iptables -A ts-forward -o $1 -s 100.64.0.0/10 -j DROP
    iptables -A ts-forward -o $1 -j ACCEPT
    iptables -I FORWARD -j ts-forward
    iptables -t nat -I POSTROUTING -m mark --mark 0x40000/0xff0000 -j MASQUERADE
}

# In this mode, a copy of Tailscale's bits replaces the whole mark.
tailscale_nftables() {
    tailscale_routing "$@"
    chain tailscale filter prerouting -150 \
        'ct state established,related ct mark & 0xff0000 != 0 meta mark set ct mark & 0xff0000'
    chain tailscale filter output -150 'ct state new meta mark & 0xff0000 != 0 ct mark set meta mark & 0xff0000'
    chain tailscale filter forward 0 "iifname $1 meta mark set meta mark & 0xff00ffff | 0x40000"
    chain tailscale nat postrouting 100 'meta mark & 0xff0000 == 0x40000 masquerade'
}

# wg-quick with `AllowedIPs = 0.0.0.0/0`. The rules have no priority, so the kernel puts them before all others.
wg_quick() {
    sysctl -qw net.ipv4.conf.all.src_valid_mark=1
    ip rule add not fwmark 51820 lookup 51820
    ip rule add lookup main suppress_prefixlength 0
    ip route add $2 dev $1 table 51820
    chain wg filter prerouting -150 'meta l4proto udp meta mark set ct mark'
    chain wg filter postrouting -150 'meta l4proto udp meta mark 51820 ct mark set meta mark'
}

# NetBird with a policy that allows port 8080. It checks its mark at priority -150 with iptables, and 0 with nftables.
netbird() {
    sysctl -qw net.ipv4.conf.all.src_valid_mark=1
    ip rule add pref 105 lookup main suppress_prefixlength 0
    ip rule add pref 110 not fwmark 0x1bd00 lookup 7120
    ip route add $2 dev $1 table 7120
    chain netbird filter prerouting -150 "iifname $1 ct state new ct mark set 0x1bd10
        iifname $1 th dport 8080 fib daddr type local meta mark set 0x1bd20"
    chain netbird filter forward -150 "iifname $1 ct state new meta mark != 0x1bd20 drop"
    chain netbird filter postrouting -150 "oifname $1 ct state new ct mark set 0x1bd11"
}

# CrowdSec's firewall bouncer in nftables mode, with a ban of the address $1.
crowdsec() {
    chain crowdsec filter input -10 "ip saddr $1 drop"
    chain crowdsec filter forward -10 "ip saddr $1 drop"
}

# chain TABLE TYPE HOOK PRIORITY RULES
chain() {
    nft "table ip $1 { chain on_$3 { type $2 hook $3 priority $4; $5; }; }"
}
