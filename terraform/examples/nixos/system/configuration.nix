# Every host runs this system. Terraform's userdata adds the fleet's settings as /etc/deployinator/20-fleet.toml.
{ modulesPath, pkgs, ... }:
let
  source = ../../../../nixos;
  deployinator =
    if builtins.pathExists source then source
    else throw "Deployinator is missing. To include the submodule, name this flake './system?submodules=1'.";
in
{
  imports = [
    "${modulesPath}/virtualisation/amazon-image.nix"
    deployinator
  ];

  services.deployinator = {
    enable = true;
    package = pkgs.callPackage (deployinator + "/package.nix") { withAws = true; };
    requiredFiles = [ "20-fleet.toml" ];
  };

  # The accounts that main.tf names.
  users.users.web = { isSystemUser = true; group = "web"; };
  users.users.worker = { isSystemUser = true; group = "worker"; };
  users.groups = { web = { }; worker = { }; };

  # A build can reach the instance's credentials, which `metadata = false` hides from the services.
  nix.settings.allowed-users = [ "root" ];

  # The security group filters, and Terraform keeps its ports in step with the services.
  networking.firewall.enable = false;

  # Otherwise the system refers to nixpkgs' source, which each new host would have to fetch.
  nixpkgs.flake = { setFlakeRegistry = false; setNixPath = false; };

  nixpkgs.hostPlatform = "x86_64-linux";
  system.stateVersion = "26.11";
}
