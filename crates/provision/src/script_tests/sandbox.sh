# shellcheck shell=sh
# Runs a setup script in the current directory, with fake package tools that record their calls in the file `log`.
# Arguments: commands that prepare the machine, the script, and its arguments. The script's input is the file `input`.
# The file `packages` has the lines "NAME VERSION [SUITE]". If the file `offline` exists, downloads fail.

set -eu
export ROOT="$PWD"
mkdir -p bin etc/systemd/system var/tmp
touch log packages input
for program in awk cat chmod cut flock grep gzip ln mkdir mktemp mv readlink rm sed sh sha256sum sort sync tail tar \
    timeout uname; do
    ln -s "$(command -v "$program")" bin/
done
cat >tool <<'END'
#!/bin/sh
cd "$ROOT" || exit
call="${0##*/} $*"
echo "$call" >>log
case $call in
    *--download*) [ ! -e offline ] ;;
    "apt-cache show docker-cli") sed -n 's/^docker-cli .*/Package: docker-cli/p' packages ;;
    "apt-cache policy restic") awk '$1 == "restic" && !$3 { print "  Candidate:", $2 }' packages ;;
    "apt-cache madison restic") awk '$1 == "restic" { print $1, "|", $2, "|", $3 "/main Packages" }' packages ;;
    "dnf repoquery"*) cat packages ;;
    "apt-get install"* | "dnf install"*)
        for name; do
            case $name in
                docker.io | docker | docker-ce | moby-engine) ln -sf ../tool bin/dockerd && ln -sf ../tool bin/docker ;;
                nftables) ln -s ../tool bin/nft ;;
            esac
        done
        ;;
    "rpm --query"*) echo swarmlite ;;
    # Like RPM 6, reject an unsigned package.
    "rpm --upgrade"*) echo "$call" | grep -q -e --nosignature ;;
    "systemctl reset-failed docker.service") rm -f start-limit-hit ;;
    "systemctl start docker.service") [ ! -e start-limit-hit ] ;;
    modprobe*) [ -e modules ] ;;
    "docker --version") cat docker-version 2>/dev/null || echo "Docker version 28.2.2" ;;
    "docker ps -aq") cat containers ;;
    curl*) while [ "$1" != --output ]; do shift; done && cat served >"$2" ;;
esac
END
chmod +x tool

fake() {
    for program; do ln -s ../tool "bin/$program"; done
}
use_apt() {
    fake apt-get apt-cache dpkg dpkg-query
}
# Gives the machine a kernel of this release. It has the modules of iptables only if the file `modules` exists.
kernel() {
    mkdir -p "lib/modules/$1"
    fake modprobe
    rm bin/uname
    printf '#!/bin/sh\necho %s\n' "$1" >bin/uname
    chmod +x bin/uname
}
# Prints a stand-in for Swarmlite's binary. Arguments: its version, and the exit code of `swarmlite daemon --help`.
binary() {
    printf '#!/bin/sh\ncase $%s in --version) echo swarmlite %s ;; daemon) exit %s ;; esac\n' 1 "$1" "$2"
}
fake systemctl groupadd restorecon
eval "$1"
script=$2
shift 2
PATH=$ROOT/bin exec sh -c "$script" sh "$@" <input
