# PostgreSQL that survives the loss of any one of three nodes. Applications join the network `clients`, and connect to
# `db:5432`.
x-common: &common
  image: postgres-ha
  build: .
  init: true
  cap_drop: [ALL]

x-three-members: &three-members
  replicas: 3
  placement:
    max_replicas_per_node: 1
  update_config:
    parallelism: 1
    order: stop-first
  labels:
    swarmlite.volume.on-node-loss: wait

# A member becomes healthy when it has joined the others, so an update never stops two of them. After that, it only has
# to respond, because a restart would not bring the others back.
x-member-check: &member-check
  interval: 3s
  timeout: 3s
  retries: 20
  # A new standby first copies the whole database.
  start_period: 24h

services:
  # Stores which server is the primary.
  etcd:
    <<: *common
    command: start-etcd
    hostname: etcd-{{.Task.Slot}}
    networks: [etcd]
    volumes: ["etcd:/data"]
    healthcheck:
      <<: *member-check
      test: curl -fs localhost:2379/livez && { test -e /tmp/joined || curl -fs -o /tmp/joined localhost:2379/readyz; }
    deploy: *three-members

  # One primary and two standbys, under Patroni.
  postgres:
    <<: *common
    command: patroni /patroni.yml
    hostname: postgres-{{.Task.Slot}}
    depends_on: [etcd]
    networks: [etcd, servers]
    volumes:
      - data:/data
      - {type: tmpfs, target: /dev/shm, tmpfs: {size: 1073741824}}
    configs:
      - {source: patroni, target: /patroni.yml}
    secrets: [superuser-password, replication-password, app-password]
    healthcheck:
      <<: *member-check
      test: >-
        curl -fs localhost:8008/liveness &&
        { test -e /tmp/joined || curl -fs -o /tmp/joined localhost:8008/read-only-quorum; }
    stop_grace_period: 2m
    deploy: *three-members

  # Forwards connections to the primary.
  db:
    <<: *common
    command: haproxy -f /haproxy.cfg
    networks: [servers, clients]
    configs:
      - {source: haproxy, target: /haproxy.cfg}
    deploy:
      replicas: 3
      placement:
        max_replicas_per_node: 1

  # Holds the newest dump. The swarm runs the commands in the labels.
  backup:
    <<: *common
    command: sleep infinity
    networks: [servers]
    volumes: ["dumps:/data"]
    configs:
      - {source: verify, target: /verify.sql}
    secrets: [superuser-password]
    deploy:
      labels:
        swarmlite.backup.schedule: "0 3 * * *"
        swarmlite.backup.command: dumps create
        swarmlite.backup.verify: "0 4 * * 0"
        swarmlite.backup.verify-command: dumps verify
        swarmlite.backup.verify-timeout: 15m
        # Every backup writes a new dump, so backups can continue on any node.
        swarmlite.volume.on-node-loss: start-empty

networks:
  # etcd has no authentication. Attach nothing else to this network.
  etcd: &private
    internal: true
    driver_opts: {encrypted: ""}
  servers: *private
  clients: *private

volumes:
  etcd:
    name: ${COMPOSE_PROJECT_NAME}_etcd-{{.Task.Slot}}
  data:
    name: ${COMPOSE_PROJECT_NAME}_data-{{.Task.Slot}}
  dumps:

configs:
  patroni: {file: patroni.yml}
  haproxy: {file: haproxy.cfg}
  verify: {file: verify.sql}

secrets:
  superuser-password: {external: true, name: pg-superuser-password}
  replication-password: {external: true, name: pg-replication-password}
  app-password: {external: true, name: pg-app-password}
