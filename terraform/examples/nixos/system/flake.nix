{
  description = "The NixOS system of the example's hosts";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.11";

  outputs =
    { nixpkgs, ... }:
    let
      host = nixpkgs.lib.nixosSystem { modules = [ ./configuration.nix ]; };
    in
    {
      nixosConfigurations.shop = host;
      packages.x86_64-linux = {
        default = host.config.system.build.toplevel;
        # The CLI is in the same package as the hosts' agent, so it is built only once.
        deployinator = host.config.services.deployinator.package;
      };
    };
}
