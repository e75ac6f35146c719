# The keys that a service spec has no field for, with the values that `deploy` accepts. `keys.txt` has other values.
services:
  tuned:
    image: localhost/probe:1
    annotations: {note: value}
    attach: false
    cgroup: private
    cpu_period: 50000
    cpu_quota: 40000
    cpu_shares: 512
    develop: {watch: [{path: ., action: restart}]}
    external_links: [outside]
    ipc: shareable
    oom_kill_disable: false
    pull_policy: never
    pull_refresh_after: 24h
    runtime: runc
    use_api_socket: false
    userns_mode: host
    environment:
      FACTS: >-
        host_setting Annotations CpuShares IpcMode Runtime; fact users cat /proc/1/uid_map; cpu_limit;
        fact socket ls /var/run/docker.sock
    restart: always
