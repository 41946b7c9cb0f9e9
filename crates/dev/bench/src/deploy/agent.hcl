# A template: nomad.rs replaces the words between at signs.
name      = "n@HOST@"
data_dir  = "@DIR@/n@HOST@"
bind_addr = "127.0.21.@HOST@"

disable_update_check        = true
disable_anonymous_signature = true

advertise {
  http = "127.0.21.@HOST@"
  rpc  = "127.0.21.@HOST@"
  serf = "127.0.21.@HOST@"
}

consul {
  address          = "unix://@DIR@/no-consul.sock"
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}

server {
  enabled          = true
  bootstrap_expect = 3
  server_join {
    retry_join     = @PEERS@
    retry_interval = "1s"
  }
  default_scheduler_config { scheduler_algorithm = "spread" }
}

client {
  enabled                  = @IS_CLIENT@
  servers                  = @PEERS@
  network_interface        = "lo"
  preferred_address_family = "ipv4"
  cpu_total_compute        = 4000
  min_dynamic_port         = 2@HOST@000
  max_dynamic_port         = 2@HOST@999

  # The cloud fingerprinters would call metadata services.
  options {
    "fingerprint.allowlist" = "arch,cpu,host,memory,network,nomad,signal,storage"
    "fingerprint.denylist"  = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"      = "raw_exec"
  }
}

plugin "raw_exec" {
  config { enabled = true }
}
