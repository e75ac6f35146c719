# Covers the stack file options that the other files here do not use.
version: "3.13"

services:
  web:
    image: localhost/swarmlite-web:1
    networks: [app, public]
    ports: ["8080:80"]
    environment: {FROM: file, LATER:}
    hostname: "{{.Node.Hostname}}"
    init: true
    stop_signal: SIGINT
    stop_grace_period: 3s
    tmpfs: [/tmp]
    ulimits: {nofile: {soft: 1024, hard: 2048}}
    sysctls: {net.core.somaxconn: 1024}
    cap_add: [NET_ADMIN]
    extra_hosts: ["elsewhere:192.0.2.1"]
    dns: [192.0.2.53]
    logging: {driver: json-file, options: {max-size: 10m}}
    labels: {on: container}
    volumes:
      - "data:/data"
      - {type: tmpfs, target: /t, tmpfs: {size: 1000000}}
    healthcheck: {test: web ask 127.0.0.1, interval: 1s, timeout: 1s, retries: 3}
    secrets:
      - {source: key, target: the-key, mode: 0400}
      - shared
    configs:
      - {source: site, target: /etc/site.conf}
    deploy:
      replicas: 2
      endpoint_mode: vip
      labels: ["on=service"]
      placement: {preferences: [{spread: node.id}], max_replicas_per_node: 2}
      update_config: {parallelism: 1, order: start-first, failure_action: rollback, monitor: 500ms, max_failure_ratio: 0.1}
      rollback_config: {parallelism: 1}
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 3, window: 10s}
      resources: {limits: {cpus: "0.5", memory: 64M, pids: 100}, reservations: {memory: 8M}}

  backend:
    image: localhost/swarmlite-web:1
    networks: {app: {aliases: [api]}}
    deploy: {update_config: {monitor: 500ms}}

networks:
  app: {driver: overlay, attachable: true, driver_opts: {encrypted: "true"}}
  public: {external: true}

secrets:
  key: {file: ./key}
  shared: {external: true}

configs:
  site: {file: ./site.conf}

volumes: {data: {}}
