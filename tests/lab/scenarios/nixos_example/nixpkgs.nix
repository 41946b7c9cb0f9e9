# Stands in for nixpkgs' flake, beside a copy of nixos/tests and tests/elixir/shop.nix. repositories.rs fills in the values.
{
  outputs = _: {
    legacyPackages.x86_64-linux =
      let pkgs = import ./pkgs.nix { lib = import ./lib.nix; };
      in pkgs // {
        beamMinimalPackages.mixRelease = { version, src, env, ... }:
          import ./shop.nix { inherit version src; broken = env ? SHOP_BROKEN; };
        # These are Debian's packages.
        python3.withPackages = select: pkgs.runCommandLocal "python" { } ''
          /usr/bin/python3 -c 'import ${builtins.concatStringsSep ", " (select { gunicorn = "gunicorn"; httpbin = "httpbin"; })}'
          mkdir -p $out/bin
          ln -s /usr/bin/gunicorn $out/bin/
        '';
      };
    lib.genAttrs = (import ./lib.nix).genAttrs;
    lib.nixosSystem = { modules }:
      let
        programs = "@PROGRAMS@";
        pkgs = import ./pkgs.nix { lib = import ./lib.nix; inherit programs; };
        module = {
          imports = map (file: import file { inherit pkgs; modulesPath = ./.; }) modules;
          system.systemBuilderCommands = ''
            ln -s @KERNEL@ $out/kernel
            ln -s /initrd /kernel-modules $out/
            touch $out/kernel-params
          '';
          # The stand-in creates no accounts when it activates a system.
          systemd.services.accounts = {
            wantedBy = [ "multi-user.target" ];
            before = [ "deployinatord.service" ];
            serviceConfig.Type = "oneshot";
            serviceConfig.ExecStart = "/bin/systemd-sysusers /nix/var/nix/profiles/system/etc/sysusers.d/nixos.conf";
          };
        };
      in
      {
        config.system.build.toplevel = import ./system.nix { inherit programs module; };
        # As with the real package, each revision of nixpkgs needs another build.
        config.services.deployinator.package = pkgs.runCommandLocal "deployinator" { } "mkdir -p $out/bin; ln -s ${programs}/bin/* $out/bin # @KERNEL@";
      };
  };
}
