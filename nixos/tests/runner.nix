# Stands in for NixOS' `services.github-runners`: the options that ours set, and a unit that reads the token, registers and is confined as nixpkgs' is.
# Its runner speaks with what stands in for GitHub at GITHUB_API_URL, and ends after one job.
{ config, lib, pkgs, ... }:
let
  inherit (lib) types;
  option = type: default: lib.mkOption { inherit type default; };
  list = option (types.listOf types.raw) [ ];
  text = option types.str "";

  listener = pkgs.writeShellApplication {
    name = "listener";
    runtimeInputs = [ pkgs.curl ];
    text = builtins.readFile ./runner.sh;
  };
  unit = name: cfg: let work = if cfg.workDir == null then "%t/github-runner/${name}" else cfg.workDir; in {
    name = "github-runner-${name}";
    value = {
      description = "GitHub Actions runner";
      wantedBy = [ "multi-user.target" ];
      wants = [ "network-online.target" ];
      after = [ "network-online.target" ];
      path = (with pkgs; [ bash coreutils git gnutar gzip ]) ++ [ config.nix.package ] ++ cfg.extraPackages;
      serviceConfig = lib.mkMerge [
        {
          # The first as root: nobody else may read the file.
          ExecStartPre = [
            "+${listener}/bin/listener token ${cfg.tokenFile}"
            "${listener}/bin/listener configure ${cfg.url} ${if cfg.name == null then "%H" else cfg.name}"
          ];
          ExecStart = "${listener}/bin/listener run";
          Restart = "no";
          StateDirectory = "github-runner/${name}";
          RuntimeDirectory = "github-runner/${name}";
          WorkingDirectory = work;
          BindPaths = lib.optional (cfg.workDir != null) work;
          Environment = [ "HOME=${work}" ] ++ map (name: "${name}=${cfg.extraEnvironment.${name}}") (builtins.attrNames cfg.extraEnvironment);
          InaccessiblePaths = "-${cfg.tokenFile}";
          DynamicUser = cfg.user == null;
          NoNewPrivileges = true;
          PrivateDevices = true;
          PrivateTmp = true;
          PrivateUsers = true;
          ProtectHome = true;
          ProtectSystem = "strict";
          UMask = "0066";
        }
        (lib.mkIf (cfg.user != null) { User = cfg.user; })
        cfg.serviceOverrides
      ];
    };
  };
  runners = config.services.github-runners;
in
{
  options.services.github-runners = option (types.attrsOf (types.submodule ({ name, ... }: {
    options = {
      enable = option types.bool false;
      # Null stands for the host's name, which is not the default.
      name = option (types.nullOr types.str) name;
      user = option (types.nullOr types.str) null;
      workDir = option (types.nullOr types.str) null;
      extraLabels = list;
      url = text;
      tokenFile = text;
      replace = option types.bool false;
      extraPackages = list;
      extraEnvironment = option types.attrs { };
      serviceOverrides = option types.attrs { };
    };
  }))) { };
  config.systemd.services = builtins.listToAttrs (map (name: unit name runners.${name}) (builtins.attrNames runners));
}
