# A host that builds releases: a GitHub Actions runner of an organisation, with `deployinator-publish` on its PATH. Import it by itself, or beside
# default.nix. The runner is NixOS' own: `services.github-runners.deployinator` takes all of its options.
{
  config,
  lib,
  pkgs,
  ...
}:

let
  cfg = config.services.deployinator.builder;
  runner = "github-runner-deployinator.service";
  secrets = "/run/deployinator-builder";
  # The name of the dynamic user that NixOS gives a runner, which a host's Nix settings may list.
  user = "github-runner-deployinator";
  work = "deployinator-builder";

  publish = pkgs.writeShellApplication {
    name = "deployinator-publish";
    runtimeInputs = [
      config.nix.package
      pkgs.awscli2
      pkgs.jq
    ];
    text = ''
      CACHE=${lib.escapeShellArg cfg.cache}
      CHANNEL=${lib.escapeShellArg cfg.channel}
      SIGNING_KEY=''${SIGNING_KEY-/run/credentials/${runner}/signing-key}
    ''
    + builtins.readFile ./publish.sh;
  };

  text =
    example: description:
    lib.mkOption {
      type = lib.types.str;
      inherit example description;
    };
  secret = ''
    The name of a parameter of AWS' Parameter Store. For a secret of Secrets Manager, write `/aws/reference/secretsmanager/NAME`. It is read
    each time that the runner starts, with the instance's role.
  '';
in
{
  options.services.deployinator.builder = {
    enable = lib.mkEnableOption "a GitHub Actions runner that publishes releases";
    organisation = text "acme" "The organisation on GitHub that the runner registers itself with.";
    tokenSecret = text "/builder/github-token" "An access token that may register runners of the organisation. ${secret}";
    signingKeySecret = text "/builder/signing-key" "The secret key that signs releases. ${secret}";
    cache = text "s3://acme-cache?region=eu-west-1" "The binary cache that releases are copied to.";
    channel = text "s3://acme-releases/web/stable" "The object that the fleet's `service.NAME.channel.url` names. `deployinator-publish --channel` overrides it.";
    cli = lib.mkOption {
      type = lib.types.nullOr lib.types.package;
      default = null;
      example = lib.literalExpression "deployinator.packages.x86_64-linux.aws";
      description = "The package that puts `deployinator` on the runner's `PATH`, so that jobs can push and wait for the result.";
    };
  };

  config = lib.mkIf cfg.enable {
    services.github-runners.deployinator = {
      enable = true;
      url = "https://github.com/${cfg.organisation}";
      tokenFile = "${secrets}/token";
      # The host's name. With NixOS' default, every builder would take over the same registration.
      name = lib.mkDefault null;
      # An instance that takes the place of another one may have its name.
      replace = true;
      # By default, checkouts and HOME are in memory.
      workDir = lib.mkDefault "/var/cache/${work}";
      # For a dynamic user, systemd would make that directory a symbolic link into a private mount.
      user = lib.mkDefault user;
      extraPackages = [ publish ] ++ lib.optional (cfg.cli != null) cfg.cli;
      serviceOverrides = {
        # Only root can read the file, so systemd hands the key to the runner.
        LoadCredential = "signing-key:${secrets}/signing-key";
        # By default, a runner that GitHub refused once is never started again. Each start reads the secrets anew.
        Restart = lib.mkForce "on-failure";
        RestartSec = 30;
      };
    };

    # A list, and not in `serviceOverrides`, so that it merges with a host's own.
    systemd.services.github-runner-deployinator.serviceConfig.CacheDirectory = [ work ];

    users.users.${user} = {
      isSystemUser = true;
      group = user;
    };
    users.groups.${user} = { };
    # For `nix build`. Not in `nix.settings`, where a list would conflict with a host's own string.
    nix.extraOptions = "extra-experimental-features = nix-command flakes";

    systemd.services.deployinator-builder-secrets = {
      description = "Secrets of the GitHub Actions runner";
      requiredBy = [ runner ];
      before = [ runner ];
      wants = [ "network-online.target" ];
      after = [ "network-online.target" ];
      path = [ pkgs.awscli2 ];
      serviceConfig = {
        Type = "oneshot";
        RuntimeDirectory = baseNameOf secrets;
        RuntimeDirectoryPreserve = true;
        UMask = "0077";
      };
      # A runner whose secrets failed would not be started again by itself, so this waits for them.
      script = ''
        fetch() {
          until value=$(aws ssm get-parameter --with-decryption --name "$2" --query Parameter.Value --output text); do sleep 10; done
          printf %s "$value" > "${secrets}/$1"
        }
        fetch token ${lib.escapeShellArg cfg.tokenSecret}
        fetch signing-key ${lib.escapeShellArg cfg.signingKeySecret}
      '';
    };
  };
}
