# The keys that shape a container's process.
services:
  plain:
    image: localhost/probe:1
    environment:
      START: echo started >>/tmp/starts
      FACTS: >-
        variables; arguments; fact id id; fact pid-and-input cat /dev/shm/process; mounted /dev/shm;
        status CapBnd NoNewPrivs Seccomp Umask; fact writable-layer cat /tmp/starts;
        fact hostname eval 'hostname | tr 0-9a-f x'; setting Name;
        label com.docker.compose.project com.docker.compose.service
    restart: always

  variables:
    extends: {file: base.yaml, service: base}
    env_file:
      - app.env
      - {path: absent.env, required: false}
      - {path: raw.env, format: raw}
    environment:
      FACTS: variables; label plain
      OVERRIDDEN: by the service
      FROM_SHELL:
      UNSET:
      EMPTY: ""
      NUMBER: 1.50
      FLAG: true
      BRACES: "{{ name }}"
      INTERPOLATED: ${FROM_DOT_ENV} ${ABSENT:-default} ${FROM_SHELL:+set} $$literal ${COMPOSE_PROJECT_NAME}
    labels: {plain: value}

  identity:
    image: localhost/probe:entrypoint
    entrypoint: [probe, serve]
    command: one "two words" release-1
    user: app
    group_add: ["44"]
    working_dir: /seeded
    hostname: box
    init: true
    tty: true
    stdin_open: true
    read_only: true
    tmpfs: ["/scratch:size=1m,mode=1770", /run]
    shm_size: 128m
    platform: linux
    isolation: default
    environment:
      FACTS: >-
        variables; arguments; fact id id; fact hostname hostname; fact init cat /proc/1/comm; fact root touch probe;
        fact input cut -d' ' -f2 /dev/shm/process; mounted /scratch /run /dev/shm; setting Config.OpenStdin
    restart: unless-stopped

  cleared:
    image: localhost/probe:entrypoint
    entrypoint: []
    command: [probe, serve, "{{.Name}}"]
    environment:
      FACTS: variables; arguments
    restart: always

  limited:
    image: localhost/probe:1
    cap_drop: [ALL]
    cap_add: [CHOWN, net_bind_service]
    security_opt: ["no-new-privileges:true"]
    devices: ["/dev/null:/dev/sink"]
    sysctls: {net.core.somaxconn: 777}
    ulimits:
      nofile: {soft: 500, hard: 1000}
    oom_score_adj: 300
    cpus: 0.5
    mem_limit: 64m
    mem_reservation: 16m
    memswap_limit: 96m
    mem_swappiness: 10
    pids_limit: 100
    logging: {driver: json-file, options: {max-size: 1m, max-file: "2"}}
    environment:
      FACTS: >-
        status CapBnd NoNewPrivs; fact device stat -c '%A %t:%T' /dev/sink; fact sysctl sysctl net.core.somaxconn;
        fact ulimit grep files /proc/1/limits; fact oom cat /proc/1/oom_score_adj;
        host_setting NanoCpus Memory MemoryReservation MemorySwap MemorySwappiness PidsLimit LogConfig
    restart: always

  privileged:
    image: localhost/probe:1
    privileged: true
    profiles: [enabled]
    environment:
      FACTS: status CapBnd Seccomp
    restart: always

  disabled:
    image: localhost/probe:1
    profiles: [disabled]

  built:
    build: {context: app, args: {RELEASE: release-1}}
    configs:
      - plain
      - {source: inline, target: /etc/inline, uid: "70", mode: 0440}
    secrets: [password, token]
    environment:
      FACTS: files /built /plain /etc/inline /run/secrets/password /run/secrets/token
    restart: always

configs:
  plain: {file: plain.conf}
  inline: {content: "release-1 ${FROM_DOT_ENV}"}

secrets:
  password: {file: password.txt}
  token: {environment: FROM_SHELL}
