# shellcheck shell=sh
# Makes a new machine a worker. The variables that it uses are defined above.
# shellcheck disable=SC2154

step() {
    script=$1
    shift
    sh -c "$common$script" sh "$@"
}

[ ! -e /var/lib/swarmlite/node.json ] || exit 0
step "$prerequisites"
download=$(mktemp -p /var/tmp)
trap 'rm -f "$download"' EXIT
command -v curl >/dev/null || step 'prepare_apt; apt_install curl ca-certificates'
curl --fail --silent --show-error --location --globoff --retry 5 --max-time 600 --output "$download" --url "$url"
step "$install" "$@" <"$download"
for manager in $managers; do
    host=$(echo "${manager%:*}" | tr -d '[]')
    address=$(step "$route" "$host" "${manager##*:}") || continue
    # printf is built into the shell, so the token does not appear in the list of processes.
    printf %s "$token" | swarmlite join --token-stdin --advertise-addr "$address" "$manager" && exit 0
done
echo "failed to join the swarm through any of these managers: $managers" >&2
exit 1
