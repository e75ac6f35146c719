# shellcheck shell=sh
# Keeps the old daemon running while install.sh, which follows in a subshell, replaces its files.

# A package's scripts restart the daemon, and continue if systemd refuses that. A reboot also removes this drop-in.
guard=/run/systemd/system/swarmlite.service.d/upgrade.conf
trap 'rm -f "$guard"; systemctl daemon-reload' EXIT
mkdir -p "${guard%/*}"
printf '[Unit]\nRefuseManualStart=yes\nRefuseManualStop=yes\n' >"$guard"
systemctl daemon-reload

# Skips the steps of install.sh that restart.sh takes later.
systemctl() {
    case $* in
        "stop swarmlite.service" | "start swarmlite.socket" | "restart swarmlite.service") ;;
        *) command systemctl "$@" ;;
    esac
}
