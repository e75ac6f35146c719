# The configuration of a Nomad agent. nomad.rs fills in the variables.
#
# By default, an agent contacts HashiCorp's update server, Consul, Vault and the metadata services of cloud providers.
# This one contacts only the other agents and its engine.

data_dir             = "$DATA_DIR"
disable_update_check = true

advertise {
  http = "$ADDRESS"
  rpc  = "$ADDRESS"
  serf = "$ADDRESS"
}

consul {
  address          = "unix://$DATA_DIR/no-consul.sock"
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}

vault {
  enabled = false
}

# All requests of the benchmark come from one address.
limits {
  http_max_conns_per_client = 0
}

# A killed server returns, and stays a voter meanwhile, as a manager of a swarm does.
autopilot {
  cleanup_dead_servers = false
}

server {
  enabled          = $IS_SERVER
  bootstrap_expect = 3
  $SETTINGS

  server_join {
    retry_join     = $SERVERS
    retry_interval = "1s"
  }

  default_scheduler_config {
    scheduler_algorithm = "spread"
  }
}

client {
  enabled           = true
  servers           = $SERVERS
  network_interface = "eth0"

  # Some virtual machines do not report their clock rate.
  cpu_total_compute = 4000

  options {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"     = "docker"
  }
}

plugin "docker" {
  config {
    endpoint = "$ENGINE"

    # The engine keeps the logs, as in a swarm. This saves Nomad two processes per task.
    disable_log_collection = true

    # The test image is in no registry.
    gc {
      image = false
    }
  }
}
