# shellcheck shell=sh
# Precedes install.sh in the tests. These are functions, because busybox prefers its own commands to those in PATH.

uname() {
    if [ "$1" = -s ]; then echo "${KERNEL:-Linux}"; else echo "${MACHINE:-x86_64}"; fi
}

getconf() {
    echo "glibc ${GLIBC:-2.28}"
}

# Serves the directory `release` at any URL. Like the snap of curl, it cannot create files.
curl() {
    for url in "$@"; do
        [ "$url" != --output ] || return 23
    done
    cat "$HOME/release/${url##*/}"
}
