# shellcheck shell=sh
# Makes a new machine a worker. The variables that it uses are defined above.
# shellcheck disable=SC2154

step() {
    script=$1
    shift
    sh -c "$common$script" sh "$@"
}

fail() {
    echo "$*" >&2
    exit 1
}

# Installs packages unless a program exists. Arguments: the program, and the packages.
require() {
    command -v "$1" >/dev/null && return
    shift
    # shellcheck disable=SC2016 # The step expands the text.
    step 'if [ "$(package_manager)" = apt ]; then prepare_apt; apt_install "$@"; else dnf_install "$@"; fi' "$@"
}

[ ! -e /var/lib/swarmlite/node.json ] || exit 0
# Each line of $archives has an architecture, the checksum of its archive, and the text to append to the URL.
if [ -n "$archives" ]; then
    archive=$(echo "$archives" | grep "^$(uname -m) ") || fail "this script has no Swarmlite for $(uname -m)"
    url=$url$(echo "$archive" | cut -d ' ' -f 3)
    require tar tar gzip
fi
directory=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$directory"' EXIT
download=$directory/download
require curl curl ca-certificates
curl --fail --silent --show-error --location --globoff --retry 5 --max-time 600 --output "$download" --url "$url"
if [ -n "$archives" ]; then
    [ "$(sha256sum <"$download" | cut -d ' ' -f 1)" = "$(echo "$archive" | cut -d ' ' -f 2)" ] ||
        fail "the download has the wrong checksum"
    tar -xzOf "$download" --wildcards --no-wildcards-match-slash '*/swarmlite' >"$directory/swarmlite"
    download=$directory/swarmlite
    shift 2
    set -- binary "$(sha256sum <"$download" | cut -d ' ' -f 1)" "$@"
fi
step "$prerequisites"
step "$restic" || echo "restic was not installed, so backups do not work on this node" >&2
step "$install" "$@" <"$download"
for manager in $managers; do
    host=$(echo "${manager%:*}" | tr -d '[]')
    address=$(step "$route" "$host" "${manager##*:}") || continue
    # printf is built into the shell, so the token does not appear in the list of processes.
    printf %s "$token" | swarmlite join --token-stdin --advertise-addr "$address" "$manager" && exit 0
done
fail "failed to join the swarm through any of these managers: $managers"
