# PostgreSQL with its data in a volume and its password in a secret.
services:
  postgres:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/db-password
    secrets: [db-password]
    # The named volume keeps the task on the node that has the data, so it needs no placement constraint.
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready --host 127.0.0.1 --username postgres
      interval: 2s
      timeout: 2s
      retries: 15
      start_period: 60s
    stop_grace_period: 60s

secrets:
  db-password:
    external: true

volumes:
  data:
