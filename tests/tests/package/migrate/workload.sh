# shellcheck shell=sh
# The workload of the migration tests. `$cli` is `docker` or `swarmlite`.

cd /opt/test
export DOMAIN=example.test EMAIL=admin@example.test
image=localhost/package-test:1
private=10.98.79.1:5000/private:1

# Imports the images. A web server stands in for the images of the third-party stacks.
import_images() {
    docker import --change 'ENTRYPOINT ["/entrypoint"]' postgres.tar localhost/swarmlite-postgres:1
    printf '#!/bin/sh\ntrap exit TERM\nbusybox httpd -h /run/secrets || true\nsleep 100000 & wait\n' >/root/image/serve
    chmod +x /root/image/serve
    tar -C /root/image -c . | docker import --change 'ENTRYPOINT ["/serve"]' - localhost/serve:1
    for name in traefik:1.7.13 portainer/agent portainer/portainer marcoippel/web:0.1 nginx:1.17; do
        docker tag localhost/serve:1 $name
    done
}

start_registry() {
    # shellcheck disable=SC2016 # the hash of the password `pw`
    echo 'u:$2b$05$abcdefghijklmnopqrstuuHIrMEWpUCQe2YqFR3sXwQ75u4od..9q' >htpasswd
    echo "{version: 0.1, storage: {filesystem: {rootdirectory: /opt/test/images}}, http: {addr: ':5000'},
        auth: {htpasswd: {realm: test, path: /opt/test/htpasswd}}}" >registry.yml
    systemd-run --unit registry /opt/test/docker-registry serve /opt/test/registry.yml
}

push() {
    docker login --username u --password pw 10.98.79.1:5000
    for tag in 1 2; do
        tar -C /root/image -c . | docker import --change 'ENTRYPOINT ["/serve"]' --message $tag - ${private%1}$tag
        docker push ${private%1}$tag
        docker rmi ${private%1}$tag
    done
}

deploy() {
    for stack in traefik portainer web shop; do
        $cli stack deploy "$@" --compose-file $stack.yml $stack
    done
}

create() {
    docker service create --detach --no-resolve-image --name "$@"
}

populate() {
    # Docker rejects a replica count in a global service, and ignores everything after an indented first line.
    sed -i '/replicas: 1/d' traefik.yml
    sed -i '1s/^ *//' web.yml
    # The value appears in no file in one piece.
    printf %s-%s correct horse | docker secret create password -
    docker node update --label-add zone=east "$1"
    deploy --with-registry-auth
    create talk --replicas 3 --constraint 'node.role == manager' --publish 8080:80 \
        --secret source=password,target=ssl-key nginx:1.17
    create fixed --constraint "node.id==$(docker node inspect --format '{{.ID}}' "$1")" --network host \
        --restart-condition none --with-registry-auth $private
    create idle --mount source=idle,target=/data --constraint node.role==worker localhost/serve:1
    create pulls --with-registry-auth --replicas 0 ${private%1}2
    docker service update --detach --env-add VERSION=2 pulls
    count='--secret password --mount type=bind,source=/opt/test,target=/test'
    for mode in replicated-job global-job replicated; do
        # shellcheck disable=SC2086
        create once-$mode --mode $mode --restart-condition on-failure $count $image sh -c 'echo run >>/test/runs'
    done
    docker logout 10.98.79.1:5000
}

running() {
    # shellcheck disable=SC2046
    $cli service ps --filter desired-state=running --format '{{.Name}} {{.Node}} {{.CurrentState}}' \
        $($cli service ls --quiet) | awk '$3 == "Running" { print $1, $2 }' |
        sed -E 's/\.[a-z0-9]{25} / /' | sort
}

# Prints everything that must be the same before and after a migration.
# shellcheck disable=SC2046
describe() {
    running
    $cli node inspect $($cli node ls --quiet) --format \
        '{{.Description.Hostname}} {{.Spec.Role}} {{.Spec.Availability}} {{range $k, $v := .Spec.Labels}}{{if eq $k "zone"}}{{$v}}{{end}}{{end}}' | sort
    objects
}

# Prints the part that does not depend on the nodes.
# shellcheck disable=SC2046
objects() {
    $cli service inspect $($cli service ls --quiet) --format \
        '{{.Spec.Name}} {{.ID}} {{range .Endpoint.Ports}}{{.PublishedPort}}:{{.TargetPort}} {{end}}{{if .PreviousSpec}}previous{{end}}' | sort
    $cli network inspect $($cli network ls --quiet --filter driver=overlay) --format \
        '{{.Name}} {{range .IPAM.Config}}{{.Subnet}}{{end}} {{.Attachable}}' | sort
    $cli secret ls --format '{{.Name}} {{.ID}}' | sort
    $cli config inspect --format '{{json .Spec.Data}}' shop_settings
    $cli info --format '{{json .Swarm.Cluster.Spec.Orchestration}} {{json .Swarm.Cluster.Spec.EncryptionConfig}}'
}
