# A web shop with a worker, a migration and a database. README.md has the commands.
x-app: &app
  build: ./app
  environment:
    DATABASE_URL: postgresql://postgres@db/postgres
  secrets: [db-password]

services:
  web:
    <<: *app
    volumes:
      # This file is sent with the stack. New content replaces the tasks.
      - ./shop.toml:/etc/shop.toml:ro
    depends_on:
      migrate: {condition: service_completed_successfully}
    # A new task receives requests only after this check passes.
    healthcheck:
      test: wget -q -O /dev/null http://127.0.0.1:8000/health
      interval: 2s
      start_period: 60s
    deploy:
      replicas: 2
      labels:
        swarmlite.route: ${DOMAIN:-shop.example.org}=8000

  worker:
    <<: *app
    command: flask work
    init: true
    depends_on:
      migrate: {condition: service_completed_successfully}

  # Runs for each release, before web and worker are updated.
  migrate:
    <<: *app
    command: flask migrate
    depends_on:
      db: {condition: service_healthy}

  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    volumes:
      # This directory does not exist, so it becomes a volume of the stack.
      - ./pgdata:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready --host 127.0.0.1 --username postgres
      interval: 2s
      retries: 15
      start_period: 60s
    stop_grace_period: 60s

secrets:
  db-password:
    file: ./db-password.txt
