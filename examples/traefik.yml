# Traefik as the reverse proxy, on port 8000 of every node, with one application behind it.
services:
  traefik:
    image: traefik:v3.7
    command:
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network=traefik
      - --providers.swarm.refreshseconds=2
      - --entrypoints.web.address=:80
    ports: ["8000:80"]
    # Traefik discovers services through the API of a manager. This makes it an administrator of the swarm.
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
    deploy:
      placement:
        constraints: [node.role == manager]

  whoami:
    image: traefik/whoami:v1.11
    deploy:
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.http.routers.whoami.rule: Host(`whoami.example.org`)
        traefik.http.services.whoami.loadbalancer.server.port: 80
        # Use the service's virtual IP, so that Traefik never sends a request to a task that has stopped.
        traefik.swarm.lbswarm: "true"

networks:
  # Traefik selects the network by its full name, so the name must not depend on the stack's.
  default:
    name: traefik
