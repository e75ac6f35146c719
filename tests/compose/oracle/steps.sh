#!/bin/bash
# The steps of the comparison with Docker Compose. The arguments are a function and its arguments.
# A side is `compose` or `swarm`. Each has its own clone of every project.
#
# A project may have three scripts: `create.sh` runs before the first commit, `update.sh` before the second one, and
# `clone.sh` in each clone, to create files that Git does not track.
. "$(dirname "$0")/../common.sh"

# import_images BUSYBOX
import_images() {
    local root=$WORK/image engine
    install -D "$1" "$root/bin/busybox"
    chroot "$root" /bin/busybox --install -s /bin
    install "$FILES/probe.sh" "$root/bin/probe"
    install -d -m 1777 "$root/tmp" "$root/journal"
    install -d -o 70 -g 70 "$root/seeded" "$root/declared"
    echo image | tee "$root/seeded/seed" >"$root/declared/seed"
    mkdir "$root/etc"
    printf 'root:x:0:0::/root:/bin/sh\napp:x:70:70::/seeded:/bin/sh\n' >"$root/etc/passwd"
    printf 'root:x:0:\napp:x:70:\n' >"$root/etc/group"
    tar -C "$root" --numeric-owner -cf "$root.tar" .
    for engine in $DOCKER_HOST $ENGINES; do
        local import=(docker -H "$engine" import -c 'CMD ["probe", "serve"]' -c 'ENV FROM_IMAGE=image UNSET=image')
        "${import[@]}" "$root.tar" localhost/probe:1
        "${import[@]}" -c 'VOLUME /declared' "$root.tar" localhost/probe:volume
        "${import[@]}" -c 'ENTRYPOINT ["env", "WRAPPED=yes"]' "$root.tar" localhost/probe:entrypoint
    done
    swarmlite swarm update --policy privileged=allow --policy devices=/dev/null
}

run_script() { if [ -e "$1/$2" ]; then (cd "$1" && sh -eu "$2"); fi; }

clone_of() { if [ "$1" = compose ]; then echo "$WORK/server/$2"; else echo "$LAPTOP/$2"; fi; }

# create PROJECT
create() {
    local origin=$WORK/origin/$1 side
    git init --quiet "$origin"
    cp -r "$FILES/projects/$1/." "$origin"
    run_script "$origin" create.sh
    commit "$origin" "Release 1"
    git clone --quiet "$origin" "$(clone_of compose "$1")"
    # The umask of the clone must not reach the containers, even after a pull with another one.
    (umask 077 && git clone --quiet "$origin" "$(clone_of swarm "$1")")
    for side in compose swarm; do run_script "$(clone_of $side "$1")" clone.sh; done
}

# release PROJECT
release() {
    sed -i 's/release-1/release-2/' "$WORK/origin/$1/compose.yaml"
    run_script "$WORK/origin/$1" update.sh
    commit "$WORK/origin/$1" "Release 2"
}

# up SIDE PROJECT
up() {
    cd "$(clone_of "$1" "$2")"
    git pull --quiet
    export FROM_SHELL='from the shell'
    if [ "$1" = compose ]; then
        HOST_DATA=$WORK/host-data docker compose up --detach --build
    else
        swarmlite deploy --timeout 3m
    fi
}

# refuse KEY VALUE: Compose accepts a service with this key, and `deploy` refuses it without a change.
refuse() {
    mkdir -p "$LAPTOP/refused" && cd "$LAPTOP/refused"
    cat >compose.yaml <<END
services:
  other: {image: "localhost/probe:1"}
  app: {image: "localhost/probe:1", $1: $2}
networks:
  default: {ipam: {config: [{subnet: 172.29.0.0/24}]}}
END
    if [ "$1" = models ]; then echo 'models: {small: {model: localhost/small}}' >>compose.yaml; fi
    docker compose config --quiet
    refused "services.app.$1" swarmlite deploy --detach
    [ -z "$(swarmlite service ls --quiet --filter name=refused)" ] || fail "a file with $1 has created services"
}

# crash SIDE PROJECT: kills the main processes. After `docker kill`, the engine would not restart a container.
crash() {
    local engines=$DOCKER_HOST label=com.docker.compose.project engine
    if [ "$1" = swarm ]; then engines=$ENGINES label=com.docker.stack.namespace; fi
    for engine in $engines; do
        export DOCKER_HOST=$engine
        docker ps --quiet --filter "label=$label=$2" | xargs -r docker inspect --format '{{.State.Pid}}' |
            xargs -r docker run --rm --privileged --pid host --network none localhost/probe:1 kill -9
    done
}

# observe SIDE PROJECT PHASE: prints a line `SERVICE/FACT VALUE` for each fact of each running container.
observe() {
    local engines=$DOCKER_HOST project=com.docker.compose.project service=com.docker.compose.service
    local engine id name start seen=$WORK/seen/$1/$2
    if [ "$1" = swarm ]; then
        engines=$ENGINES project=com.docker.stack.namespace service=com.docker.swarm.service.name
    fi
    mkdir -p "$seen"
    for engine in $engines; do
        export DOCKER_HOST=$engine
        docker ps --quiet --filter "label=$project=$2" |
            xargs -r docker inspect --format "{{.Id}} {{index .Config.Labels \"$service\"}} {{.State.StartedAt}}" |
            while read -r id name start; do
                echo "$id $start" >>"$seen/$3"
                {
                    if grep -rq --exclude="$3" "$id $start" "$seen"; then echo process kept; else echo process new; fi
                    facts "$id"
                } | sed "s|^|$(tr . - <<<"${name#"$2"_}")/|"
            done
    done
}

# Prints a container's facts, and resolves those that only its engine knows.
facts() {
    local report format
    report=$(docker exec "$1" probe report)
    sed '/^inspect /d; /^$/d' <<<"$report"
    format=$(sed -n 's/^inspect //p' <<<"$report")
    if [ -n "$format" ]; then docker inspect --format "$format" "$1"; fi
}

"$@"
