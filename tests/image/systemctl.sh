#!/bin/sh
# Stands in for systemd on a test machine, as far as the setup scripts use it. Only the daemon is a unit: it creates its
# socket and starts the data path itself.
set -eu
pid_file=/run/swarmlite-test.pid

is_running() {
    [ -s $pid_file ] && kill -0 "$(cat $pid_file)" 2>/dev/null
}

stop() {
    ! is_running || kill "$(cat $pid_file)"
    while is_running; do sleep 0.05; done
    rm -f $pid_file /run/swarmlite.sock
}

start() {
    ! is_running || return 0
    setsid -f sh -c "echo \$\$ >$pid_file; exec swarmlite daemon" </dev/null >>/run/swarmlite.log 2>&1 9>&-
    timeout 120 sh -c 'until [ -S /run/swarmlite.sock ]; do sleep 0.05; done'
}

# Ends the daemon, the data path and all containers, and starts the daemon with a new boot ID.
start_anew() {
    stop
    docker ps --quiet | xargs --no-run-if-empty docker kill
    pkill --ns $$ --nslist mnt --exact swarmlite || true
    cat /proc/sys/kernel/random/uuid >/proc/sys/kernel/random/boot_id
    start
}

case $* in
    reboot) start_anew </dev/null >>/run/swarmlite.log 2>&1 9>&- & ;;
    show*MainPID*) if is_running; then cat $pid_file; else echo 0; fi ;;
    *is-active*) [ "$*" = "--quiet is-active swarmlite.socket" ] ;;
    stop*swarmlite.service*) stop ;;
    start*swarmlite.service*) start ;;
    restart*swarmlite.service*) stop && start ;;
esac
