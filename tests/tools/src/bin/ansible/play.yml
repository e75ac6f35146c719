# Runs Ansible's community.docker modules against a swarm. A second identical run must change nothing.
#   ansible-playbook play.yml --tags up -e socket=unix:///run/swarmlite.sock [-e version=2 -e replicas=3]
#   ansible-playbook play.yml --tags down -e socket=…
- hosts: localhost
  connection: local
  gather_facts: false
  vars: {image: localhost/swarmlite-web, version: 1, replicas: 2}
  module_defaults:
    group/community.docker.docker: {docker_host: "{{ socket }}"}
  tasks:
    - name: Swarm
      tags: up
      community.docker.docker_swarm:
        {state: present, task_history_retention_limit: 3, node_cert_expiry: 7776000000000000, labels: {team: web}}
    - name: Info
      tags: always
      community.docker.docker_swarm_info:
        {nodes: true, services: true, tasks: true, unlock_key: true, verbose_output: true}
      register: info
    - tags: up
      block:
        - name: Node
          community.docker.docker_node:
            hostname: "{{ info.nodes[0].ID }}"
            availability: active
            labels: {zone: a}
        - name: Network
          community.docker.docker_network:
            name: ansible-net
            driver: overlay
            attachable: true
            labels: {team: web}
            ipam_config: [{subnet: 10.93.7.0/24, gateway: 10.93.7.1}]
        - name: Secret
          community.docker.docker_secret: {name: ansible-secret, data: hush, labels: {team: web}}
        - name: Config
          community.docker.docker_config: {name: ansible-config, data: "color = red", labels: {team: web}}
        - name: Service
          community.docker.docker_swarm_service:
            name: ansible-web
            image: "{{ image }}:{{ version }}"
            replicas: "{{ replicas }}"
            args: [serve, "80"]
            env: {MODE: test, SLOT: "{{ '{{' }}.Task.Slot{{ '}}' }}"}
            labels: {team: web}
            container_labels: {tier: front}
            hostname: web
            hosts: {db.example: 10.9.8.7}
            dns: [10.9.8.8]
            dns_search: [example]
            dns_options: ["timeout:3"]
            user: "0"
            groups: ["7"]
            working_dir: /tmp
            init: true
            tty: true
            read_only: true
            cap_add: [NET_ADMIN]
            cap_drop: [CHOWN]
            sysctls: {net.core.somaxconn: "256"}
            stop_signal: SIGINT
            stop_grace_period: 5s
            networks: [{name: ansible-net, aliases: [front]}]
            endpoint_mode: vip
            publish:
              - {published_port: 18080, target_port: 80}
            mounts:
              - {type: volume, source: ansible-data, target: /data, labels: {team: web}}
              - {type: tmpfs, target: /cache, tmpfs_size: 1M, tmpfs_mode: 448}
              - {type: bind, source: /etc/hostname, target: /host, readonly: true}
            limits: {cpus: 0.5, memory: 64M}
            reservations: {cpus: 0.1, memory: 16M}
            placement:
              constraints: [node.role == manager]
              preferences: [{spread: node.labels.zone}]
              replicas_max_per_node: 5
            update_config:
              {parallelism: 2, delay: 1s, order: stop-first, failure_action: rollback, monitor: 2s, max_failure_ratio: 0.2}
            rollback_config: {parallelism: 0, delay: 0s, order: stop-first, failure_action: pause, monitor: 2s, max_failure_ratio: 0.0}
            restart_config: {condition: on-failure, delay: 1s, max_attempts: 3, window: 30s}
            healthcheck: {test: [CMD, /web, ask, 127.0.0.1], interval: 2s, timeout: 2s, retries: 3, start_period: 5s}
            logging: {driver: json-file, options: {max-size: 1m}}
            configs: [{config_name: ansible-config, filename: /etc/color, mode: 0440, uid: "0", gid: "0"}]
            secrets: [{secret_name: ansible-secret, filename: hush, mode: 0400, uid: "0", gid: "0"}]
        - name: Global service
          community.docker.docker_swarm_service:
            name: ansible-host
            image: "{{ image }}:{{ version }}"
            mode: global
            publish: [{published_port: 18081, target_port: 80, mode: host}]
            placement: {constraints: [node.role == manager]}
        - name: Stack
          community.docker.docker_stack:
            name: ansible
            resolve_image: never
            prune: true
            compose:
              - services:
                  web:
                    image: "{{ image }}:{{ version }}"
                    environment: {MODE: stack}
                    ports: ["18082:80"]
                    networks: [back]
                    configs: [color]
                    secrets: [{source: hush, target: word, mode: 0400}]
                    volumes: ["data:/data"]
                    deploy: {replicas: "{{ replicas | int }}", resources: {limits: {memory: 64M}}}
                networks: {back: {}}
                volumes: {data: {}}
                configs: {color: {external: true, name: ansible-config}}
                secrets: {hush: {external: true, name: ansible-secret}}
                version: "3.8"
    - tags: down
      block:
        - name: No stack
          community.docker.docker_stack: {name: ansible, state: absent, absent_retries: 30}
        - name: No service
          community.docker.docker_swarm_service: {name: "{{ item }}", state: absent}
          loop: [ansible-web, ansible-host]
        - name: No secret
          community.docker.docker_secret: {name: ansible-secret, state: absent}
        - name: No config
          community.docker.docker_config: {name: ansible-config, state: absent}
        - name: No network
          community.docker.docker_network: {name: ansible-net, state: absent}
          register: gone
          until: gone is success
          retries: 20
          delay: 1
        - name: No label
          community.docker.docker_node: {hostname: "{{ info.nodes[0].ID }}", labels_to_remove: [zone]}
