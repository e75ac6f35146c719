#!/bin/sh
# The only program of the project. The arguments are a function and its arguments.

# serve NAME: answers HTTP requests with the name, and notes its start in its own files and its stop in the journal.
serve() {
    name=$1
    trap stop TERM
    echo "$name starts" | tee -a /tmp/starts
    if [ -e /etc/app.conf ]; then cat /etc/app.conf >/tmp/loaded; fi
    echo "$name" >/tmp/index.html && httpd -h /tmp
    sleep 100000 &
    echo $! >/dev/shm/ready
    wait $!
    exit 1
}

# The worker is slow, so that it stops last unless the others wait for it.
stop() {
    if [ "$name" = worker ]; then sleep 1; fi
    echo "$name" >>/journal/stops
    exit 0
}

# seen FILE: prints a file once the server has started.
seen() {
    until [ -s /dev/shm/ready ]; do sleep 0.1; done
    cat "$1"
}

crash() { kill -9 "$(seen /dev/shm/ready)"; }

# show VARIABLE…
show() { for name; do env | grep "^$name="; done; }

# Prints bytes that a terminal would change.
dump() { printf 'row\n\r\n\000\377\004\n'; }

"$@"
