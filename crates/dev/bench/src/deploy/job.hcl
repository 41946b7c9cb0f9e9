# A template: nomad.rs replaces the words between at signs.
job "web" {
  group "web" {
    count          = 3
    shutdown_delay = "300ms"

    update {
      canary           = @CANARIES@
      max_parallel     = 3
      min_healthy_time = "@SOAK@"
      auto_promote     = true
      auto_revert      = true
      # Otherwise Nomad retries a crashing release for ten minutes.
      progress_deadline = "0s"
    }

    restart {
      attempts = 0
      mode     = "fail"
    }

    network {
      port "http" {}
    }

    service {
      name     = "web"
      provider = "nomad"
      port     = "http"
      check {
        type     = "http"
        path     = "/healthz"
        interval = "1s" # the minimum
        timeout  = "2s"
      }
    }

    task "web" {
      driver      = "raw_exec"
      kill_signal = "SIGTERM"
      config { command = "@RELEASE@/bin/serve" }
      env {
        PORT      = "${NOMAD_PORT_http}"
        DEMO_BIND = "${NOMAD_IP_http}"
      }
    }
  }
}
