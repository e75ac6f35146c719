# shellcheck shell=sh
# Prints the local address from which the machine reaches a manager.
# Arguments: the manager's IP address and, to test the connection too, its port.

if [ $# -gt 1 ]; then
    # shellcheck disable=SC2016 # Bash expands the arguments.
    timeout 5 bash -c 'exec 3<>"/dev/tcp/$1/$2"' bash "$1" "$2" 2>/dev/null ||
        fail "cannot connect to port $2/tcp of the manager at $1: check the firewall"
fi
ip -o route get "$1" | sed -n 's/.* src \([^ ]*\).*/\1/p' | grep . || fail "there is no route to the manager at $1"
