#!/bin/bash
# The steps that move WordPress from Docker Compose into a swarm. The arguments are a function and its arguments.
# The server is the last node: SERVER_NAME, SERVER_ADDRESS and SERVER_PID identify it.
. "$(dirname "$0")/../common.sh"

SITE=http://$SERVER_ADDRESS:8080
SERVER_ENGINE=${ENGINES##* }
VOLUMES=(blog_db blog_html blog_uploads)

deploy() { (cd "$LAPTOP/blog" && swarmlite deploy); }

# --- The site

request() { curl --silent --show-error --fail --noproxy '*' --max-time 120 "$@"; }

as_admin() { request --cookie "$WORK/cookies" --cookie-jar "$WORK/cookies" "$@"; }

# publish NAME: adds a post and an upload.
publish() {
    local nonce
    seq -f "$1 %g" 10000 >"$WORK/$1.txt"
    as_admin "$SITE/wp-login.php" -d log=admin -d pwd=test-password -o /dev/null
    nonce="X-WP-Nonce: $(as_admin "$SITE/wp-admin/admin-ajax.php?action=rest-nonce")"
    as_admin "$SITE/?rest_route=/wp/v2/posts" -H "$nonce" -d "title=post-$1" -d status=publish -o /dev/null
    as_admin "$SITE/?rest_route=/wp/v2/media&_fields=source_url" -H "$nonce" -F "file=@$WORK/$1.txt" |
        cut -d'"' -f4 | tr -d '\\' | sed "s/^/$1 /" >>"$WORK/published"
}

# Checks all posts and uploads so far.
check_content() {
    local page name url
    page=$(request "$SITE/")
    while read -r name url; do
        [[ $page == *"post-$name"* ]] || fail "the front page lacks post-$name"
        request "$url" | cmp - "$WORK/$name.txt" || fail "the upload $url is lost"
    done <"$WORK/published"
}

# check NAME: the site must have its content, and accept more.
check() {
    eventually request "$SITE/"
    publish "$1"
    check_content
}

has_header() { request --head "$SITE/" | grep "^$1"; }

server_runs_no_task() { [ -z "$(docker -H "$SERVER_ENGINE" ps --quiet --filter label=com.docker.stack.namespace)" ]; }

# --- The steps

# build_images LAYER
build_images() {
    local engine image
    for engine in $ENGINES; do
        export DOCKER_HOST=$engine
        docker import "$1" localhost/debian:1
        for image in mariadb wordpress nginx; do
            docker build --quiet --network none --target $image --tag localhost/$image:1 "$FILES/images"
        done
    done
}

start_with_compose() {
    git init --quiet "$WORK/origin"
    cp -r "$FILES/project/." "$WORK/origin"
    commit "$WORK/origin" "Release 1"
    git clone --quiet "$WORK/origin" "$LAPTOP/blog"
    echo DB_PASSWORD=test-password | tee "$WORK/env" >"$LAPTOP/blog/.env"
    on_server blog 'git clone --quiet "$WORK/origin" .; cp "$WORK/env" .env; docker compose up --detach'
    eventually request "$SITE/wp-admin/install.php"
    request "$SITE/wp-admin/install.php?step=2" -d weblog_title=Blog -d user_name=admin -d pw_weak=1 -o /dev/null \
        -d admin_password=test-password -d admin_password2=test-password -d admin_email=admin@example.org
    check compose
}

refusal() {
    refused 'docker compose' deploy | grep -o 'docker compose -p [^ `]* stop' | sort -u >"$WORK/remedy"
    [ -z "$(swarmlite service ls --quiet)" ] || fail "the refused deployment has created services"
}

takeover() {
    on_server blog 'docker compose stop'
    deploy
}

return_to_compose() {
    swarmlite stack rm blog
    eventually server_runs_no_task
    eventually on_server blog 'docker compose up --detach'
}

second_takeover() {
    refusal
    on_server blog 'cd / && sh "$WORK/remedy"'
    deploy
}

update() {
    sed -i s/release-1/release-2/ "$WORK/origin/nginx/default.conf"
    sed -i s/16M/32M/ "$WORK/origin/php.ini"
    commit "$WORK/origin" "Release 2"
    git -C "$LAPTOP/blog" pull --quiet
    deploy
    eventually has_header 'X-Release: release-2'
    eventually has_header 'X-Upload-Limit: 32M'
}

backup() {
    local volume file files
    mkdir "$WORK/backups"
    echo RESTIC_PASSWORD=test-password | swarmlite secret create backup -
    swarmlite swarm update --policy "backup-repository=$WORK/backups" --policy backup-secret=backup
    for volume in "${VOLUMES[@]}"; do swarmlite volume backup --quiet "$volume"; done
    files=$(RESTIC_PASSWORD=test-password restic --no-cache --no-lock --repo "$WORK/backups" find '*')
    for file in wp_posts.ibd wp-config.php compose.txt update.txt; do
        [[ $files == *"/$file"* ]] || fail "no backup has $file"
    done
}

has_left_server() {
    swarmlite volume ls | awk -v server="$SERVER_NAME" '{ print } $2 == server { found = 1 } END { exit found }' &&
        server_runs_no_task
}

drain() {
    swarmlite node update --availability drain "$SERVER_NAME"
    eventually has_left_server
    eventually has_header 'X-Release: release-2'
    # The data that Compose created stays on the server.
    on_server blog 'ls uploads/*/*/compose.txt "$(docker volume inspect -f {{.Mountpoint}} blog_db)/wordpress/wp_posts.ibd"'
}

# The server still has Compose's containers and their outdated data, which the deployment must not return to.
deployment_after_drain() {
    swarmlite node update --availability active "$SERVER_NAME"
    deploy
}

"$@"
