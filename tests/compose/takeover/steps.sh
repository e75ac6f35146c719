#!/bin/bash
# The situations in which a server differs from the Compose file. The arguments are a function and its arguments.
# Compose runs on the last node, which SERVER_NAME and SERVER_PID identify. Each situation has its own project.
. "$(dirname "$0")/../common.sh"

OTHER_ENGINE=${ENGINES%% *}
BOX='image: "localhost/box:1", init: true'

# project NAME: reads the Compose file, and gives it to the server and the laptop. The following commands use it.
project() {
    PROJECT=$1
    mkdir -p "$LAPTOP/$PROJECT" && cd "$LAPTOP/$PROJECT"
    tee compose.yaml >"$WORK/compose.yaml"
    on_server "$PROJECT" 'cp "$WORK/compose.yaml" .'
}

compose() { on_server "$PROJECT" "docker compose $*"; }

# inside SERVICE SCRIPT
inside() { swarmlite service exec "${PROJECT}_$1" sh -ec "$2"; }

# prints TEXT COMMAND…: the command must print the text.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    [[ $output == *"$1"* ]] || fail "\`${*:2}\` did not print \`$1\`: $output"
}

has_no_service() { [ -z "$(swarmlite service ls --quiet --filter "name=${PROJECT}_")" ]; }

# refuses TEXT…: the deployment must name each text, and change nothing.
refuses() {
    local text
    refused "$1" swarmlite deploy >"$WORK/refusal"
    for text; do prints "$text" cat "$WORK/refusal"; done
    has_no_service || fail "the refused deployment has created services"
}

# Runs the command of the last refusal that starts with `swarmlite` and these words.
follow_advice() { eval "$(grep -o "\`swarmlite $1[^\`]*" "$WORK/refusal" | tr -d '`' | sort -u)"; }

# deploys TEXT: the deployment must succeed, and print the text.
deploys() {
    swarmlite deploy >"$WORK/output" 2>&1 || fail "the deployment failed: $(<"$WORK/output")"
    prints "$1" cat "$WORK/output"
}

runs_no_task() {
    local engine
    for engine in $ENGINES; do
        [ -z "$(docker -H "$engine" ps --quiet --filter "label=com.docker.stack.namespace=$PROJECT")" ] || return 1
    done
}

remove_stack() {
    swarmlite stack rm "$PROJECT"
    eventually runs_no_task
}

# publish IMAGE VERSION
publish() {
    echo "$2" >"$WORK/image/version"
    tar -C "$WORK/image" -c . | docker -H "$OTHER_ENGINE" import -c 'CMD ["sleep", "100000"]' - "$1"
    docker -H "$OTHER_ENGINE" push --quiet "$1"
    docker -H "$OTHER_ENGINE" rmi "$1"
}

# --- The steps

# import_images BUSYBOX
import_images() {
    local engine
    install -D "$1" "$WORK/image/bin/busybox"
    chroot "$WORK/image" /bin/busybox --install -s /bin
    mkdir "$WORK/image/tmp"
    for engine in $ENGINES; do
        tar -C "$WORK/image" -c . | docker -H "$engine" import -c 'CMD ["sleep", "100000"]' - localhost/box:1
    done
}

# moved_tag REGISTRY
moved_tag() {
    local hostname note='keeps the image that Compose ran'
    publish "$1/db:8" 8.0
    project tag <<END
services:
  db:
    image: $1/db:8
    init: true
    command: sh -c 'cat /version >/data/format; exec sleep 100000'
    volumes: [rows:/data]
volumes: {rows: {}}
END
    compose up --detach
    hostname=$(compose exec -T db hostname)
    compose stop
    publish "$1/db:8" 8.4
    sed -i s/db:8/db:9/ compose.yaml
    refuses "deploy $1/db:8 first"
    sed -i s/db:9/db:8/ compose.yaml
    for _ in takeover update; do deploys "$note"; done
    remove_stack
    deploys "$note"
    prints 8.0 inside db 'cat /data/format'
    prints "$hostname" inside db hostname
    sed -i 's/init: true/&\n    pull_policy: always/' compose.yaml
    swarmlite deploy
    prints 8.4 inside db 'cat /data/format'
    # Compose's container still has 8.0, which must not open the converted data.
    remove_stack
    sed -i /pull_policy/d compose.yaml
    swarmlite deploy
    prints 8.4 inside db 'cat /data/format'
}

missing_secret() {
    project secret <<END
services:
  db: {$BOX, secrets: [password], volumes: ["rows:/data"]}
secrets: {password: {file: password.txt}}
volumes: {rows: {}}
END
    on_server secret 'echo hunter2 >password.txt'
    compose up --detach
    compose stop
    refuses 'password.txt`: no such file'
    ! grep -E 'would mount|secret_0' "$WORK/refusal" || fail "the refusal names a second cause"
    echo hunter2 >password.txt
    swarmlite deploy
    prints hunter2 inside db 'cat /run/secrets/password'
}

other_mounts() {
    local service
    project mounts <<END
services:
  web: {$BOX, volumes: ["\${PWD}/files:/data"]}
  db: {$BOX, volumes: ["rows:/data"]}
  gallery: {$BOX, volumes: ["./library:/data"]}
volumes: {rows: {}}
END
    on_server mounts 'echo "services: {db: {volumes: [$HOST_DATA/rows:/data]}}" >compose.override.yaml
        mkdir -p library/photos && mount -t tmpfs disk library/photos && echo photo >library/photos/first'
    compose up --detach
    for service in web db gallery; do compose exec -T $service sh -c "'echo orders >/data/table'"; done
    compose stop
    # The override file exists only on the server.
    refuses COMPOSE_FILE=compose.yaml:compose.override.yaml
    export COMPOSE_FILE=compose.yaml
    refuses "\`$HOST_DATA/mounts/files:/data\`" "\`$HOST_DATA/rows:/data\`" '`./library/photos:/data/photos`'
    sed -i "s|\${PWD}|$HOST_DATA/mounts|; s|\"rows:|\"$HOST_DATA/rows:|; s|\"./library:/data\"|&, ./library/photos:/data/photos|" \
        compose.yaml
    swarmlite deploy
    for service in web db gallery; do prints orders inside $service 'cat /data/table'; done
    prints photo inside gallery 'cat /data/photos/first'
}

neighbor() {
    local external='networks: {proxy: {name: proxy-swarm, external: true}}'
    project front <<END
services:
  proxy: {$BOX, networks: [proxy]}
networks: {proxy: {name: proxy}}
END
    compose up --detach
    project wiki <<END
services:
  wiki: {$BOX, networks: [proxy], command: "sh -c 'echo pages >/tmp/index.html; httpd -f -h /tmp'"}
networks: {proxy: {external: true}}
END
    compose up --detach
    PROJECT=front && cd "$LAPTOP/front"
    eventually prints pages compose exec -T proxy wget -qO- http://wiki/
    compose stop
    refuses 'shares the network proxy with wiki-wiki-1'
    follow_advice 'network create'
    sed -i "\$c$external" compose.yaml
    eventually on_server wiki "sed -i '\$c$external' compose.yaml; docker compose up --detach"
    swarmlite deploy
    eventually prints pages inside proxy 'timeout 5 wget -qO- http://wiki/'
}

port_of_another_server() {
    project ports <<END
services:
  web: {$BOX, ports: ["8081:80"], command: "sh -c 'hostname >/tmp/index.html; httpd -f -h /tmp'"}
END
    compose up --detach
    DOCKER_HOST=$OTHER_ENGINE docker compose --project-name staging up --detach
    compose stop
    eventually prints 'would take port 8081' swarmlite deploy --plan
    refuses '`docker compose -p staging stop`'
    sed -i 's/"8081:80"/{published: 8081, target: 80, mode: host}/' compose.yaml
    swarmlite deploy
    prints "$SERVER_NAME" swarmlite service ps ports_web
}

has_no_second_writer() { [[ $(swarmlite status) != *'writes to the data'* ]]; }

second_writer() {
    local text='container other-db-1 of Docker Compose writes to the data of service writers_db'
    project writers <<END
services:
  db: {$BOX, volumes: ["./data:/data"]}
END
    compose up --detach
    compose stop
    swarmlite deploy
    eventually on_server writers 'docker top writers-db-1'
    ! compose up --detach || fail "Compose has started a second database"
    ! compose run --rm -T db sh -c "'sleep 10; touch /data/second'" || fail "Compose has run a one-off database"
    on_server writers '[ ! -e data/second ]'
    # No guard knows the project under another name.
    compose --project-name other up --detach
    eventually prints "$text" swarmlite status
    prints "$text" swarmlite doctor
    prints second-writer swarmlite alert ls
    compose --project-name other stop
    eventually has_no_second_writer
}

replicas() {
    project replicas <<END
services:
  web: {$BOX, volumes: ["./uploads:/uploads"], deploy: {replicas: 2}}
END
    compose up --detach
    compose exec -T web sh -c "'echo photo >/uploads/first'"
    compose stop
    swarmlite deploy
    [ "$(swarmlite service ps --format '{{.Node}}' replicas_web | sort -u)" = "$SERVER_NAME" ] || fail "the replicas are apart"
    swarmlite volume move --quiet replicas_uploads "$(swarmlite node ls --filter role=manager --format '{{.Hostname}}')"
    prints photo inside web 'cat /uploads/first'
}

# write_with_compose TEXT: goes back to Compose, which writes to one of the two mounts.
write_with_compose() {
    remove_stack
    compose up --detach
    compose exec -T db sh -c "'echo $1 >/files/table'"
    compose stop
}

# move_to NODE
move_to() { swarmlite volume move --quiet again_rows "$1"; }

return_to_compose() {
    local other
    other=$(swarmlite node ls --filter role=manager --format '{{.Hostname}}')
    project again <<END
services:
  db: {$BOX, volumes: ["rows:/rows", "./files:/files"]}
volumes: {rows: {}}
END
    compose up --detach
    compose exec -T db sh -c "'echo first | tee /rows/table /files/table'"
    compose stop
    swarmlite deploy

    move_to "$other"
    write_with_compose second
    deploys "continues with Compose's data"
    prints $'first\nsecond' inside db 'cat /rows/table /files/table'

    move_to "$other"
    inside db 'echo swarm >/rows/table'
    write_with_compose third
    refuses 'may each have writes that the other lacks'
    follow_advice 'volume revert'
    swarmlite deploy
    prints $'first\nthird' inside db 'cat /rows/table /files/table'

    # After a move back to the server, only the directory is separate from what the tasks use.
    move_to "$other"
    move_to "$SERVER_NAME"
    write_with_compose fourth
    deploys "continues with Compose's data"
    prints fourth inside db 'cat /files/table'

    move_to "$other"
    move_to "$SERVER_NAME"
    inside db 'echo swarm >/files/table'
    write_with_compose fifth
    refuses 'may each have writes that the other lacks'
    follow_advice 'volume rm' <<<y
    swarmlite deploy
    prints swarm inside db 'cat /files/table'
    prints fifth on_server again 'cat files/table'
}

"$@"
