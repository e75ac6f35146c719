# The names and addresses under which containers reach each other.
x-service: &service
  image: localhost/probe:1
  restart: always

services:
  server:
    <<: *service
    container_name: fixed-name
    hostname: server-host
    networks:
      default: {aliases: [nickname]}
      back.end: {aliases: [private-nickname]}
    expose: [80]
    ports: ["8080:80"]
    environment:
      RELEASE: release-1
      START: listen server-$$RELEASE
      FACTS: reach hidden names-hidden-1 localhost server; setting Name

  hidden:
    <<: *service
    networks: [back.end]
    environment:
      START: listen hidden
      FACTS: reach server private-nickname nickname; fact default-routes eval 'ip route | grep -c default'

  replicas:
    <<: *service
    scale: 2
    environment:
      START: listen replica

  api.internal:
    <<: *service
    volumes: ["hosts:/journal"]
    environment:
      RELEASE: release-1
      START: listen api; note_host
      FACTS: host_names; label com.docker.compose.service

  client:
    <<: *service
    depends_on: [api.internal]
    links: ["server:linked", "api.internal:api"]
    extra_hosts: ["static.test:127.0.0.9", "host.docker.internal:host-gateway"]
    environment:
      START: listen client
      FACTS: >-
        reach server fixed-name server-host nickname linked hidden replicas names-client-1 names-replicas-2
        names-hidden-1 api.internal api names-api.internal-1
        server.names_default host.docker.internal:8080; fact hosts grep static /etc/hosts;
        fact addresses eval 'nslookup -type=a replicas. | grep -c ^Name'; fact interfaces ls /sys/class/net

  resolver:
    <<: *service
    network_mode: bridge
    dns: [127.0.0.53]
    dns_search: [search.test]
    dns_opt: ["timeout:1"]
    environment:
      FACTS: fact resolver grep '^[a-z]' /etc/resolv.conf

  offline:
    <<: *service
    network_mode: none
    deploy:
      replicas: 2
      resources: {limits: {memory: 32m}}
    environment:
      FACTS: fact interfaces ls /sys/class/net; host_setting Memory

networks:
  back.end: {internal: true}

volumes:
  hosts:
