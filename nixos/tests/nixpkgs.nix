# Our derivations, with a real nixpkgs. `cargo xtask nix` evaluates them if NIXPKGS names a tree.
{ nixpkgs }:
let
  system = "x86_64-linux";
  pkgs = import nixpkgs { inherit system; };
  nixosSystem = arguments: import (nixpkgs + "/nixos/lib/eval-config.nix") ({ system = null; } // arguments);

  inputs = {
    self = { };
    nixpkgs = { lib = pkgs.lib // { inherit nixosSystem; }; legacyPackages.${system} = pkgs; };
  };
  packages = folder: ((import (folder + "/flake.nix")).outputs inputs).packages.${system};
  example = name: packages (../../terraform/examples/nixos + "/${name}");

  builder = { modulesPath, ... }: {
    imports = [ "${modulesPath}/virtualisation/amazon-image.nix" ../builder.nix ];
    services.deployinator.builder = {
      enable = true;
      organisation = "acme";
      tokenSecret = "/builder/github-token";
      signingKeySecret = "/builder/signing-key";
      cache = "s3://acme-cache?region=eu-west-1";
      channel = "s3://acme-cache/system";
    };
    nixpkgs.hostPlatform = system;
    system.stateVersion = "26.11";
  };
in
# The example leaves the package's arguments to callPackage, which must not add a dependency.
assert (example "system").deployinator.drvPath == (packages ../..).aws.drvPath;
{
  package = (packages ../..).default;
  system = (example "system").default;
  hello = (example "hello").default;
  app = (example "app").default;
  builder = (nixosSystem { modules = [ builder ]; }).config.system.build.toplevel;
}
