{
  description = "Rolls out new releases of your services to a fleet of Linux hosts";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.11";

  outputs =
    { nixpkgs, ... }@inputs:
    let
      commit = inputs.self.rev or "";
      each =
        make:
        nixpkgs.lib.genAttrs [ "x86_64-linux" "aarch64-linux" ] (
          system: make nixpkgs.legacyPackages.${system}
        );
    in
    {
      nixosModules = {
        default = ./nixos;
        builder = ./nixos/builder.nix;
      };
      packages = each (pkgs: {
        default = pkgs.callPackage ./nixos/package.nix { inherit commit; };
        aws = pkgs.callPackage ./nixos/package.nix { inherit commit; withAws = true; };
      });
      overlays.default = final: _: { deployinator = final.callPackage ./nixos/package.nix { inherit commit; }; };
      # Needs KVM.
      checks = each (pkgs: {
        fleet = pkgs.testers.runNixOSTest ./nixos/test.nix;
      });
    };
}
