# shellcheck shell=sh
# Replaces the running daemon with the installed one. Containers keep running.

if ! systemctl --quiet is-active swarmlite.socket; then
    # Stop the daemon first. If it created the socket itself, the socket unit cannot start while the daemon runs.
    systemctl stop swarmlite.service
    systemctl start swarmlite.socket
fi
systemctl restart swarmlite.service || fail "the daemon did not start: see 'journalctl -u swarmlite'"
