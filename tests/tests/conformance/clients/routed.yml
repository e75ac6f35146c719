# Services for Traefik to discover.
version: "3.8"

x-app: &app
  image: localhost/swarmlite-web:1
  networks: [front]

services:
  tasks:
    <<: *app
    deploy:
      replicas: 2
      labels:
        - traefik.enable=true
        - traefik.http.routers.tasks.rule=Host(`tasks.swarm.test`)
        - traefik.http.services.tasks.loadbalancer.server.port=80
        # Traefik polls tasks every second here and updates its routes every two seconds. Allow for some delay on top.
        - swarmlite.shutdown-delay=8s

  virtual:
    <<: *app
    # The service also has an address on the ingress network.
    ports: ["8080:80"]
    deploy:
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.docker.network: front
        traefik.docker.lbswarm: "true"
        traefik.http.routers.virtual.rule: Host(`virtual.swarm.test`)
        traefik.http.services.virtual.loadbalancer.server.port: 80

  secure:
    <<: *app
    deploy:
      labels:
        traefik.enable: "true"
        traefik.http.routers.secure.rule: Host(`secure.swarm.test`)
        traefik.http.routers.secure.entrypoints: websecure
        traefik.http.routers.secure.tls.certresolver: le
        traefik.http.services.secure.loadbalancer.server.port: 80

networks:
  front: {external: true}
