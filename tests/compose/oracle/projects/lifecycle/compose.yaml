# The order and number of runs. Every service writes to the journal, and `reader` reports it.
x-service: &service
  image: localhost/probe:1
  volumes: ["journal:/journal"]

services:
  reader:
    <<: *service
    environment: {FACTS: journal}
    restart: always

  # It becomes healthy only after `eager` has started.
  db:
    <<: *service
    environment: {RELEASE: release-1, START: note db}
    healthcheck:
      test: grep -q $$RELEASE /journal/eager && echo $$RELEASE >/journal/db-healthy
      interval: 2s
      retries: 100
    restart: always

  eager:
    <<: *service
    depends_on: [db]
    environment: {RELEASE: release-1, START: order eager db-healthy; note eager}
    restart: always

  migrate:
    <<: *service
    depends_on:
      db: {condition: service_healthy}
    environment: {RELEASE: release-1, START: order migrate db-healthy; sleep 2; note migrate; exit 0}

  web:
    <<: *service
    depends_on:
      migrate: {condition: service_completed_successfully}
    pre_start:
      - command: sh -c 'sleep 2; probe note first-hook'
      - command: probe order second-hook first-hook migrate
    stop_signal: SIGUSR1
    stop_grace_period: 30s
    environment:
      RELEASE: release-1
      START: order web migrate first-hook second-hook-after; note web
      STOP_SIGNAL: USR1
      # The stop takes longer than the default grace period.
      STOP: sleep 11; note web-stopped
    restart: always

  prepared:
    <<: *service
    image: localhost/probe:volume
    user: app
    working_dir: /seeded
    pre_start:
      - command: sh -c 'probe note hook-context "$$(id -u) $$PWD"; touch /declared/prepared'
    environment: {FACTS: fact declared ls /declared}
    restart: always

  follower:
    <<: *service
    depends_on:
      eager: {condition: service_started, restart: true}
    restart: always

  setup:
    <<: *service
    environment: {RELEASE: release-1, START: note setup; exit 0}

  unchanged-setup:
    <<: *service
    command: probe note unchanged-setup ran
    restart: "no"

  retried:
    <<: *service
    command: sh -c '[ -e /journal/retried ] || { probe note retried failed; exit 1; }; probe note retried ran'
    restart: on-failure

  no-policy:
    <<: *service

volumes:
  journal:
