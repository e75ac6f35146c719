# shellcheck shell=sh
# Restores a swarm's state from its backup repository, and starts the daemon on it. Standard input has the recovery
# file, and the arguments are those of `swarmlite recover-host restore`. Prints the histories if one must be chosen.
#
# It is one script, so that it runs to its end even if `swarmlite recover` is interrupted.

file=$(cat)
swarmlite recover-host --help >/dev/null 2>&1 ||
    fail "its release of Swarmlite cannot recover a swarm: pass a newer one with --release or --package"
start() {
    systemctl start swarmlite.socket swarmlite.service 9>&-
}
trap start EXIT
systemctl stop swarmlite.socket swarmlite.service
output=$(printf '%s\n' "$file" | swarmlite recover-host restore "$@")
trap - EXIT
start || fail "the daemon did not start: see 'journalctl -u swarmlite'"

case $output in
    choices=*) printf '%s\n' "$output" && exit ;;
    unlock-key=*) printf '%s\n' "${output#*=}" | swarmlite swarm unlock >/dev/null ;;
esac
deadline=$(($(date +%s) + 120))
until timeout 20 swarmlite node ls >/dev/null 2>&1; do
    [ "$(date +%s)" -lt "$deadline" ] || fail "the restored manager does not respond: see 'journalctl -u swarmlite'"
    sleep 0.2
done
