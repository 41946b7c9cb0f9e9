# The parts of module.nix that a host needs for system releases.
{ config, lib, ... }:

let
  cfg = config.services.deployinator;
  dir = "${cfg.settings.agent.state_dir or "/var/lib/deployinator"}/system";
  user = config.systemd.services.deployinatord.serviceConfig.User or "root";
  obstacles = import ./trial-boot.nix { inherit config lib; };
  defaults = import ./system-defaults.nix { inherit config lib; };

  manifest = builtins.toJSON {
    # With null, the host reads the name from the merged configuration.
    name = cfg.settings.system.name or (if cfg.requiredFiles == [ ] then cfg.settings.agent.host or null else null);
    agent = "${cfg.package}/bin/deployinatord";
    trial_boot_obstacles = obstacles;
    # Only switch-to-configuration runs these, and a trial boot starts the new system without it.
    pre_switch_checks = config.system.preSwitchChecksScript or null;
  };

  obstacleWarning =
    obstacle:
    "Deployinator will refuse a system release or rollback that needs a trial boot, because ${obstacle}. "
    + "To boot such a release anyway, set services.deployinator.settings.system.unguarded_boot = true.";
  # These are not obstacles: their fix changes the kernel parameters, and so needs a trial boot itself.
  panicWarnings =
    lib.optional (lib.elem "panic=0" config.boot.kernelParams || !builtins.any isPanicTimeout config.boot.kernelParams) (
      "A kernel panic will not reboot this host, so a failed trial boot will not return to the old system. "
      + "Keep panic=1 in boot.kernelParams, and remove panic=0."
    )
    ++ lib.optional (config.boot.crashDump.enable or false) (
      "A kernel panic will start a rescue system on this host, so a failed trial boot may not return to the old system. "
      + "Remove boot.crashDump.enable."
    );
  isPanicTimeout = parameter: builtins.match "panic=.+" parameter != null;
in
{
  config = lib.mkIf (cfg.enable && cfg.settings ? system) {
    assertions = [
      {
        assertion = !config.system.autoUpgrade.enable;
        message =
          "system.autoUpgrade would replace Deployinator's system releases, without draining the host. "
          + "Disable it, and publish upgrades to services.deployinator.settings.system.channel.";
      }
      {
        assertion = user == "root";
        message =
          "deployinatord runs as ${user}, but system releases need root. "
          + "Remove systemd.services.deployinatord.serviceConfig.User, or services.deployinator.settings.system.";
      }
      {
        assertion = cfg.settings.system.kind or "nixos" == "nixos";
        message = "A NixOS host takes only NixOS systems. Remove services.deployinator.settings.system.kind.";
      }
    ];

    # Not assertions, because such a host can still run services, and may never need a trial boot.
    warnings =
      lib.optionals (!(cfg.settings.system.unguarded_boot or false)) (map obstacleWarning obstacles ++ panicWarnings)
      # Userdata that writes the required files is a script, and needs amazon-init to run.
      ++ lib.optional (config.virtualisation.amazon-init.enable or false && cfg.requiredFiles == [ ]) (
        "If this host's EC2 userdata is a Nix expression, amazon-init will switch to it at every boot and undo Deployinator's system releases. "
        + "Set virtualisation.amazon-init.enable = false, unless the userdata is a script that must run."
      )
      ++ lib.optional (!(config.system.switch.enable or true)) (
        "This system has no switch-to-configuration, so Deployinator cannot release it or roll back to it. "
        + "Set system.switch.enable = true."
      )
      ++ lib.optional (!(cfg.settings.system ? ssh) && defaults.ssh == [ ]) (
        "No user has an SSH key that Deployinator can check, so a system release that breaks SSH will be kept. "
        + "List a login in services.deployinator.settings.system.ssh, or set it to [ ] to accept that."
      );

    system.systemBuilderCommands = ''
      printf '%s\n' ${lib.escapeShellArg manifest} > $out/deployinator.json
    '';

    # A failed trial boot must reboot, into the old system. The second parameter turns a failure of the initrd into a panic.
    boot.kernelParams = [ "panic=1" "boot.panic_on_fail" ];

    # The guard takes its tools from the old system's sw/bin.
    systemd.services.deployinator-guard-resume = {
      description = "Resume the guard of a Deployinator system release";
      wantedBy = [ "sysinit.target" "emergency.target" ];
      after = [ "systemd-remount-fs.service" ];
      # The guard runs the switch, which must not stop it.
      restartIfChanged = false;
      unitConfig = {
        X-StopOnRemoval = false;
        # It must also run in emergency mode.
        DefaultDependencies = false;
        IgnoreOnIsolate = true;
        RequiresMountsFor = ''"${dir}"'';
        ConditionPathExists = "${dir}/guard";
        StartLimitIntervalSec = 10;
        StartLimitBurst = 5;
        StartLimitAction = "reboot";
      };
      serviceConfig = {
        ExecStart = ''"${dir}/guard" guard --dir "${dir}"'';
        Restart = "on-failure";
        RestartForceExitStatus = "SIGTERM SIGINT SIGHUP";
        RestartSec = "200ms";
        # These two prevent a reboot loop. Starting any unit would start an inactive guard again, and a restart cannot fix
        # an unreadable record (1) or a panic (101).
        RemainAfterExit = true;
        SuccessExitStatus = "1 101";
        OOMScoreAdjust = -1000;
        SyslogIdentifier = "deployinator-guard";
      };
    };
  };
}
