{
  description = "An Elixir application for Deployinator";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.11";

  outputs =
    { nixpkgs, ... }:
    let
      # Empty unless you build with --impure.
      requestedVersion = builtins.getEnv "SHOP_VERSION";
      version = if requestedVersion == "" then "1.0.0" else requestedVersion;

      shop =
        pkgs: environment:
        # Unlike beamPackages, this Erlang needs no desktop libraries.
        pkgs.beamMinimalPackages.mixRelease {
          pname = "shop";
          inherit version;
          src = ./.;
          env = environment // {
            SHOP_VERSION = version;
          };
          # Hosts read the file from the root of the store path.
          postInstall = "cp deployinator.toml $out/";
        };
    in
    {
      packages = nixpkgs.lib.genAttrs [ "x86_64-linux" "aarch64-linux" ] (system: {
        default = shop nixpkgs.legacyPackages.${system} { };
        # Fails its health check, to demonstrate a rollback.
        broken = shop nixpkgs.legacyPackages.${system} { SHOP_BROKEN = "true"; };
      });
    };
}
