# The parts of module.nix that a host needs for system releases.
{ config, lib, ... }:

let
  cfg = config.services.deployinator;
  dir = "${cfg.settings.agent.state_dir or "/var/lib/deployinator"}/system";
  user = config.systemd.services.deployinatord.serviceConfig.User or "root";

  manifest = builtins.toJSON {
    # With null, the host reads the name from the merged configuration.
    name = cfg.settings.system.name or (if cfg.requiredFiles == [ ] then cfg.settings.agent.host or null else null);
    agent = "${cfg.package}/bin/deployinatord";
  };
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
