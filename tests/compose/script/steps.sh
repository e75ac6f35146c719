#!/bin/bash
# Runs `lines.txt` with Docker Compose, and with `swarmlite` in its place. The arguments are a function and its arguments.
. "$(dirname "$0")/../common.sh"

# import_image BUSYBOX
import_image() {
    local root=$WORK/image engine
    install -D "$1" "$root/bin/busybox"
    chroot "$root" /bin/busybox --install -s /bin
    install "$FILES/app.sh" "$root/bin/app"
    install -d -m 1777 "$root/tmp"
    mkdir "$root/etc"
    printf 'root:x:0:0::/root:/bin/sh\napp:x:70:70::/tmp:/bin/sh\n' >"$root/etc/passwd"
    for engine in $DOCKER_HOST $ENGINES; do tar -C "$root" -c . | docker -H "$engine" import - localhost/script:1; done
}

# has_started SERVICE TIMES
has_started() { [ "$(docker compose exec "$1" cat /tmp/starts | wc -l)" = "$2" ]; }

# run SIDE: prints each line with its result. A side is `compose` or `swarm`.
run() {
    local project=$WORK/compose/shop line code
    if [ "$1" = swarm ]; then
        project=$LAPTOP/shop
        docker() { if [ "$1" = compose ]; then swarmlite "${@:2}"; else command docker -H "$ENGINES" "$@"; fi; }
        xargs() { DOCKER_HOST=$ENGINES command xargs "$@"; }
    fi
    git init --quiet "$project"
    cp -r "$FILES/project/." "$project"
    commit "$project" "Release 1"
    cd "$project"
    printf 'GREETING=hello\nADMIN_PASSWORD=secret\n' >.env
    set +e
    grep -v '^#\|^$' "$FILES/lines.txt" | while IFS= read -r line; do
        (eval "${line#[=!] }") </dev/null >../output 2>../errors
        code=$?
        case $line in
            =*) echo "$line => $code $(cat -A ../output | tr -d '\n')" ;;
            !*) echo "$line => $((code != 0))" ;;
            *) [ $code = 0 ] || fail "$1: \`$line\` failed: $(cat ../errors)" ;;
        esac
        if [ $code != 0 ]; then printf '%s: %s: %s\n' "$1" "$line" "$(cat ../errors)" >>"$WORK/errors"; fi
    done
}

compare() {
    (run compose) >"$WORK/compose.txt"
    (run swarm) >"$WORK/swarm.txt"
    diff "$WORK/compose.txt" "$WORK/swarm.txt" >&2 || fail "$(cat "$WORK/errors")"
    cat "$WORK/swarm.txt"
}

"$@"
