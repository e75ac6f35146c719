# A web application behind the built-in reverse proxy, with zero-downtime updates.
services:
  app:
    image: nginx:${NGINX_VERSION:-1.27}-alpine
    # A new task receives requests only after this check passes.
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1/
      interval: 2s
      timeout: 2s
      start_period: 30s
    deploy:
      replicas: 2
      labels:
        swarmlite.route: ${DOMAIN:-www.example.org}
      # Start each new task before stopping an old one, and roll back if a new task fails.
      update_config:
        order: start-first
        failure_action: rollback
      rollback_config:
        order: start-first
