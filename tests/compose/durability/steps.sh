#!/bin/bash
# The steps that interrupt RabbitMQ and an SQLite application. The arguments are a function and its arguments.
# The server is the only node: SERVER_ADDRESS and SERVER_PID identify it.
. "$(dirname "$0")/../common.sh"

SITE=http://$SERVER_ADDRESS:8080
STORES=(mounted unmounted queue)
export DOCKER_HOST=$ENGINES

deploy() { (cd "$LAPTOP/shop" && swarmlite deploy); }

request() { curl --silent --show-error --fail --noproxy '*' --max-time 120 "$@"; }

# check NAME: each store must have every note that it has acknowledged, and accept more.
check() {
    local store note
    for store in "${STORES[@]}"; do
        eventually request "$SITE/$store" --output "$WORK/found"
        touch "$WORK/$store"
        diff "$WORK/$store" "$WORK/found" >&2 || fail "the store \`$store\` has lost notes in the step \`$1\`"
        for note in "$1"-{1..5}; do
            request --request POST "$SITE/$store/$note"
            echo "$note" >>"$WORK/$store"
        done
    done
    on_server shop '! grep -qs compose-1 app.db' || fail "the notes have left the write-ahead log, so the test proves nothing"
}

# --- The steps

# build_images LAYER
build_images() {
    local image
    docker import "$1" localhost/debian:1
    for image in rabbitmq notes; do
        docker build --quiet --network none --target $image --tag localhost/$image:1 "$FILES/images"
    done
}

start_with_compose() {
    git init --quiet "$WORK/origin"
    cp -r "$FILES/project/." "$WORK/origin"
    echo app.db >"$WORK/origin/.gitignore"
    commit "$WORK/origin" "Release 1"
    git clone --quiet "$WORK/origin" "$LAPTOP/shop"
    on_server shop 'git clone --quiet "$WORK/origin" .; install -o nobody /dev/null app.db; docker compose up --detach'
    check compose
}

# A takeover and an update create a new container, as an update does under Compose. Only mounted data continues.
takeover() {
    on_server shop 'docker compose stop'
    deploy
    rm "$WORK/unmounted"
}

update() {
    sed -i 's/init: true/&\n    environment: [RELEASE=2]/' "$LAPTOP/shop/compose.yaml"
    commit "$LAPTOP/shop" "Release 2"
    deploy
    rm "$WORK/unmounted"
}

backup() {
    mkdir "$WORK/backups"
    echo RESTIC_PASSWORD=test-password | swarmlite secret create backup -
    swarmlite swarm update --policy "backup-repository=$WORK/backups" --policy backup-secret=backup
    swarmlite volume backup --quiet shop_app.db
    cp "$WORK/mounted" "$WORK/backed-up"
}

# The restore replaces the volume and its containers, so the write-ahead log can only come from the backup.
restore() {
    swarmlite volume restore --force --quiet shop_app.db
    cp "$WORK/backed-up" "$WORK/mounted"
    rm "$WORK/unmounted"
}

runs_no_task() { [ -z "$(docker ps --all --quiet --filter label=com.docker.stack.namespace=shop)" ]; }

remove() {
    swarmlite stack rm shop
    eventually runs_no_task
    deploy
    rm "$WORK/unmounted"
}

crash() { docker ps --quiet --filter label=com.docker.stack.namespace=shop | xargs docker kill; }

# The history then has no room for the container with the files.
crash_without_history() {
    swarmlite swarm update --task-history-limit 0
    crash
}

"$@"
