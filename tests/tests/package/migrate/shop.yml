# No service has a constraint, so only the migration keeps the tasks with their data.
version: "3.8"
services:
  db:
    image: localhost/swarmlite-postgres:1
    volumes: ["rows:/data"]
    networks: [back]
    ports: [{target: 5432, published: 5432, mode: host}]
    stop_grace_period: 1m
    deploy: {restart_policy: {condition: on-failure}}
  app:
    image: 10.98.79.1:5000/private:1
    networks: [back]
    ports: ["80", "81"]
    secrets: [password]
    configs: [settings]
    volumes: ["slot:/data"]
    deploy: {replicas: 2}
networks:
  back:
    attachable: true
    ipam: {config: [{subnet: 10.77.0.0/24}]}
volumes:
  rows:
  slot: {name: "slot-{{.Task.Slot}}"}
secrets:
  password: {external: true}
configs:
  settings: {file: htpasswd}
