#!/bin/sh
# The only program of the compared containers. `probe serve` runs the commands in $START and waits. `probe report` runs
# those in $FACTS, which print one line for each fact: its name, a space and its value.

serve() {
    echo "$*" >/dev/shm/arguments
    env >/dev/shm/variables
    echo "$$ $(readlink /proc/$$/fd/0 | tr -d 0-9)" >/dev/shm/process
    trap 'eval "$STOP"; exit 0' "${STOP_SIGNAL:-TERM}"
    eval "$START"
    sleep 100000 &
    wait
}

report() { eval "$FACTS"; true; }

# --- Actions

# note FILE [TEXT]: appends a line to a file of the journal.
note() { echo "${2:-$RELEASE}" >>"/journal/$1"; }

# order NAME EVENT…: notes which events have happened. Only a release's first start counts, because an engine restarts
# containers in no particular order.
order() {
    file=$1-after
    shift
    grep -qs "$RELEASE" "/journal/$file" && return
    note "$file" "$RELEASE($(cd /journal && grep -ls "$RELEASE" "$@" | xargs))"
}

# write DIRECTORY…: adds a file for this release, as an application adds data.
write() { for directory; do echo "$RELEASE" >"$directory/written-$RELEASE"; done; }

# listen NAME: answers HTTP requests with the name.
listen() { echo "$1" >/tmp/index.html && httpd -h /tmp; }

# note_host: adds a file that is named after the host, as RabbitMQ does for its data.
note_host() { touch "/journal/$RELEASE@$(hostname)"; }

# --- Facts

# fact NAME COMMAND…
fact() { echo "$1 $(shift && "$@" 2>&1 | tr -s '\t\n' '  ')"; }

arguments() { fact arguments cat /dev/shm/arguments; }

variables() { grep -Ev '^(FACTS|START|STOP|HOSTNAME)=' /dev/shm/variables | sed 's/^/variable:/; s/=/ =/'; }

status() { for field; do fact "$field" sed -n "s/^$field://p" /proc/self/status; done; }

# Counts the host names of this release's starts. Compose's container gets another name with each release.
host_names() { fact host-names eval 'ls /journal | grep -c "^$RELEASE@"'; }

journal() { for file in /journal/*; do fact "${file##*/}" cat "$file"; done; }

files() {
    for root; do
        fact "access:$root" access "$root"
        find "$root" | while read -r path; do fact "file:$path" describe "$path"; done
    done
}

# Prints `ro` or `rw` for the innermost mount that has the path.
access() { awk -v path="$1/" '$2 == "/" || index(path, $2 "/") == 1 { print $4 }' /proc/mounts | tail -1 | cut -c1-2; }

describe() {
    stat -c '%A %u:%g' "$1"
    if [ -L "$1" ]; then readlink "$1"; elif [ -f "$1" ]; then cat "$1"; fi
}

mounted() { for path; do fact "mount:$path" awk -v path="$path" '$2 == path { print $3, $4 }' /proc/mounts; done; }

cpu_limit() {
    limit=$(cd /sys/fs/cgroup && cat cpu.max cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us 2>/dev/null | xargs)
    echo "$limit" | awk '{ print "cpus", $1 / $2 }'
}

reach() { for name; do echo "reach:$name $(timeout 5 wget -qO- "http://$name/" 2>/dev/null || echo nothing)"; done; }

# The following facts are templates for `docker inspect`.
setting() { for field; do echo "inspect ${field##*.} {{json .$field}}"; done; }

host_setting() { for field; do echo "inspect $field {{json (index .HostConfig \"$field\")}}"; done; }

label() { for name; do echo "inspect label:$name {{index .Config.Labels \"$name\"}}"; done; }

"$@"
