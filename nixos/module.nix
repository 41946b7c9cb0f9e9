# The agent of Deployinator on a NixOS host, by the systemd units of packaging/systemd. The page is docs/guide/nix.md.
{
  config,
  lib,
  pkgs,
  ...
}:

let
  inherit (lib) mkOption types;
  cfg = config.services.deployinator;
  toml = pkgs.formats.toml { };

  service = {
    freeformType = toml.type;
    options.environment = mkOption {
      type = types.attrsOf types.str;
      default = { };
      description = "Environment variables for the service. They override the release's, also in a container image.";
    };
    options.user = mkOption {
      type = types.nullOr types.str;
      default = null;
      description = "The account that the service runs as, from `users.users`. Defaults to the agent's, root. Services that share a persistent folder need the same one.";
    };
    options.jobs = mkOption {
      type = types.nullOr types.bool;
      default = null;
      description = "Set to `false` to run none of the service's scheduled jobs on this host.";
    };
    options.metadata = mkOption {
      type = types.nullOr types.bool;
      default = null;
      description = "Set to `false` to block `user` from EC2 instance metadata, and so from the instance's credentials.";
    };
  };

  # Not a default within `settings`: there, one free-form key cannot depend on another.
  transport = cfg.settings.transport or { };
  defaultsToAws = (cfg.settings.inventory.kind or null) == "ec2" && !(transport.insecure or false);
  systemDefaults = import ./system-defaults.nix { inherit config lib; };
  settings =
    cfg.settings
    // (if defaultsToAws then { transport = { tls = "aws"; } // transport; } else { })
    // (if cfg.settings ? system then { system = systemDefaults // cfg.settings.system; } else { });
  isAdmin = person: (person.role or null) == "admin" && !(person ? services);
  hasAdmin = builtins.any isAdmin (builtins.attrValues (settings.people or { }));

  # TOML has no null.
  given = lib.filterAttrsRecursive (_: value: value != null) settings;
  # An older agent refuses these tables, even empty ones.
  emptyTables = builtins.filter (name: given.${name} == { }) [ "access" "metrics" ];
  written = toml.generate "10-nixos.toml" (removeAttrs given emptyTables);
  # The agent itself reads it while the system is built. Exit code 64 stands for a configuration that is wrong, or needs AWS in a package without it;
  # any other failure is about the machine that builds, such as a metadata service that is not there.
  checked = pkgs.runCommandLocal "10-nixos.toml" { } ''
    ${cfg.package}/bin/deployinatord check --config ${written} || [ $? -ne 64 ]
    cp ${written} $out
  '';
  # Without the files of other hands it is not complete, so only the host can tell.
  source = if cfg.requiredFiles == [ ] then checked else written;

  listen = cfg.settings.agent.listen;
  metricsListen = cfg.settings.metrics.listen;
  portIf = isOpen: address: lib.optional (isOpen && address != null) (lib.toInt (lib.last (lib.splitString ":" address)));
  unit = config.systemd.services.deployinatord.serviceConfig;
  user = unit.User or "root";
  choosesCaches = cfg.settings ? store.substituters || cfg.settings ? store.trusted_public_keys;
  account = config.users.users.${user} or { };
  isInGroup =
    group:
    lib.elem group ([ (unit.Group or account.group or null) ] ++ account.extraGroups or [ ])
    || lib.elem user (config.users.groups.${group}.members or [ ]);
  trustsUser = entry: entry == "*" || entry == user || (builtins.substring 0 1 entry == "@" && isInGroup (builtins.substring 1 (-1) entry));

  # Keys that name files with secrets. Nix copies a path value to the store when it writes the configuration.
  secretFiles = [
    { key = "transport.tls"; files = transport.tls or [ ]; }
    { key = "store.headers[].file"; files = map (header: header.file or null) (lib.toList (settings.store.headers or [ ])); }
    { key = "alarms.headers[].file"; files = map (header: header.file or null) (lib.toList (settings.alarms.headers or [ ])); }
  ]
  ++ map (name: {
    key = "service.${name}.environment_files";
    files = settings.service.${name}.environment_files or [ ];
  }) (builtins.attrNames settings.service)
  ++ builtins.concatMap (name: map (key: {
    key = "notify.${name}.${key}";
    files = settings.notify.${name}.${key} or [ ];
  }) [ "url_file" "secret_file" ]) (builtins.attrNames (settings.notify or { }));
  isQuoted = { key, files }: {
    assertion = !builtins.any builtins.isPath (lib.toList files);
    message =
      "services.deployinator.settings.${key} has a Nix path, which would copy its secrets to the world-readable Nix store. "
      + "Write the file's location on the host in quotes, such as \"/var/lib/secrets/NAME\".";
  };
  # "${./file}" copies the file too, which only the string's context shows. The output of a derivation is in the store on purpose.
  isCopied = file: builtins.isString file && builtins.any (origin: origin.path or false) (builtins.attrValues (builtins.getContext file));
  warnIfCopied =
    { key, files }:
    lib.optional (builtins.any isCopied (lib.toList files)) (
      "services.deployinator.settings.${key} names a file that Nix copies to its world-readable store. "
      + "If it has secrets, replace them, and write the file's location on the host without \${...}, such as \"/var/lib/secrets/NAME\"."
    );
in
{
  imports = [ ./system.nix ];

  options.services.deployinator = {
    enable = lib.mkEnableOption "the Deployinator agent, which rolls out releases of services to a fleet";

    package = mkOption {
      type = types.package;
      default = pkgs.callPackage ./package.nix { };
      defaultText = lib.literalExpression "pkgs.callPackage ./package.nix { }";
      description = "The package with the programs and systemd units. For AWS support, call `package.nix` with `withAws = true`.";
    };

    settings = mkOption {
      default = { };
      description = ''
        The host's configuration, written to {file}`/etc/deployinator/10-nixos.toml`. All keys are in docs/configuration.md.
        With `inventory.kind = "ec2"`, `transport.tls` defaults to `"aws"`, unless `transport.insecure` is true.
        `system = { }` enables system releases, also if another file has the rest of that table.
        It is world-readable in the Nix store, so put secrets in a file listed, in quotes, in `service.NAME.environment_files`.
      '';
      example = lib.literalExpression ''
        {
          agent = { host = "h1"; listen = "10.0.0.1:7100"; };
          service.web = { port = 8080; probe.kind = "http"; user = "web"; };
        }
      '';
      type = types.submodule {
        freeformType = toml.type;
        options.agent.listen = mkOption {
          type = types.nullOr (types.strMatching ".+:[0-9]+");
          default = null;
          description = "The agent's listen address, as `IP:PORT`.";
        };
        options.metrics.listen = mkOption {
          type = types.nullOr (types.strMatching ".+:[0-9]+");
          default = null;
          description = "The address for Prometheus metrics, as `IP:PORT`. They are off by default.";
        };
        options.access.unlisted = mkOption {
          type = types.nullOr (types.strMatching "viewer|none");
          default = null;
          description = "The role of callers who are not in `people`. By default they are viewers and can read logs.";
        };
        options.access.local_accounts = mkOption {
          type = types.nullOr (types.strMatching "all|root");
          default = null;
          description = "The local accounts that are admins of an agent without TLS. Defaults to all.";
        };
        options.service = mkOption {
          type = types.attrsOf (types.submodule service);
          default = { };
          description = "The services of this host, by name.";
        };
      };
    };

    extraPackages = mkOption {
      type = types.listOf types.package;
      default = [ ];
      example = lib.literalExpression "[ pkgs.runc ]";
      description = "Packages for the `PATH` of the agent and its services. Container images need runc.";
    };

    requiredFiles = mkOption {
      type = types.listOf types.str;
      default = [ ];
      example = [ "20-fleet.toml" ];
      description = ''
        Files in {file}`/etc/deployinator` that are written outside this module, for example by userdata. The agent merges them with `settings`
        in name order, and does not start until all of them exist. Run `systemctl restart deployinatord` after writing the last one.
      '';
    };

    openFirewall = mkOption {
      type = types.bool;
      default = false;
      description = "Whether to open the agent's port. Without transport.tls, any client that reaches it can run programs on every host of the fleet.";
    };

    openMetricsFirewall = mkOption {
      type = types.bool;
      default = false;
      description = "Whether to open the port of `settings.metrics.listen`. Any client that reaches it can read the metrics.";
    };
  };

  config = lib.mkIf cfg.enable {
    assertions = [
      {
        assertion = cfg.settings.service != { } || cfg.settings ? system || cfg.requiredFiles != [ ];
        message =
          "services.deployinator has no service to run. Declare one in services.deployinator.settings.service, "
          + "enable system releases with services.deployinator.settings.system, "
          + "or name the file of /etc/deployinator that declares a service in services.deployinator.requiredFiles.";
      }
      {
        assertion = !(settings ? transport.tls) || hasAdmin || cfg.requiredFiles != [ ];
        message =
          "services.deployinator uses TLS and has no admin for all services. Set services.deployinator.settings.people.NAME.role = \"admin\", "
          + "or name the file of /etc/deployinator that does in services.deployinator.requiredFiles.";
      }
      {
        assertion = !cfg.openFirewall || listen != null;
        message =
          "services.deployinator.openFirewall does not know the agent's port. Set services.deployinator.settings.agent.listen, "
          + "or open the port by networking.firewall.allowedTCPPorts.";
      }
      {
        assertion = !cfg.openMetricsFirewall || metricsListen != null;
        message =
          "services.deployinator.openMetricsFirewall does not know the metrics port. Set services.deployinator.settings.metrics.listen, "
          + "or open the port with networking.firewall.allowedTCPPorts.";
      }
      {
        assertion = user == "root" || !choosesCaches || builtins.any trustsUser (config.nix.settings.trusted-users or [ ]);
        message =
          "deployinatord runs as ${user}, whom Nix does not let choose caches and keys. Add ${user} to nix.settings.trusted-users, "
          + "or move store.substituters and store.trusted_public_keys from services.deployinator.settings to nix.settings.";
      }
    ]
    ++ map isQuoted secretFiles;
    warnings = builtins.concatMap warnIfCopied secretFiles;

    environment.systemPackages = [ cfg.package ] ++ cfg.extraPackages;
    environment.etc."deployinator/10-nixos.toml".source = source;
    networking.firewall.allowedTCPPorts = portIf cfg.openFirewall listen ++ portIf cfg.openMetricsFirewall metricsListen;

    # Only root can create it. The mode is the one that the agent would give it.
    systemd.tmpfiles.rules = lib.optional (user != "root" && !(unit ? StateDirectory)) (
      "d \"${settings.agent.state_dir or "/var/lib/deployinator"}\" 0711 ${user}"
    );

    # The units are the package's own; what follows is added to them.
    systemd.packages = [ cfg.package ];
    systemd.services.deployinatord = {
      wantedBy = [ "multi-user.target" ];
      path = [
        cfg.package
        config.nix.package
        # ssh-keygen verifies the signatures of releases.
        pkgs.openssh
        # For services with `metadata = false`.
        pkgs.nftables
      ]
      ++ cfg.extraPackages;
      restartTriggers = [ source ];
      # By default it would be stopped before everything else is activated, and started after that.
      stopIfChanged = false;
      unitConfig.ConditionPathExists = map (name: "/etc/deployinator/${name}") cfg.requiredFiles;
    };
    # It acts only at a shutdown. Declaring it also puts systemctl on its PATH.
    systemd.services.deployinator-drain.restartIfChanged = false;
    # It holds the cgroups of what runs: neither a change nor the end of this module stops it.
    systemd.services.deployinator-services = {
      restartIfChanged = false;
      unitConfig.X-StopOnRemoval = false;
    };
  };
}
