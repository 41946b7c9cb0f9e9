# A host with a module of ours and the options of NixOS that ours set, and no others: a name that NixOS does not have is an error here too.
{ lib ? import ./lib.nix, programs ? "/nonexistent", module }:
let
  inherit (lib) types;
  pkgs = import ./pkgs.nix { inherit lib programs; };
  option = type: default: lib.mkOption { inherit type default; };
  list = option (types.listOf types.raw) [ ];
  text = option types.str "";
  yes = option types.bool true;
  section = option (types.attrsOf types.raw) { };

  unit = types.submodule {
    options = {
      description = text;
      preStart = text;
      script = text;
      wantedBy = list;
      requiredBy = list;
      wants = list;
      after = list;
      before = list;
      path = list;
      restartTriggers = list;
      restartIfChanged = yes;
      stopIfChanged = yes;
      unitConfig = section;
      serviceConfig = section;
    };
  };
  user = types.submodule ({ name, ... }: {
    freeformType = types.attrsOf types.raw;
    options = {
      name = option types.str name;
      extraGroups = list;
      openssh.authorizedKeys = { keys = list; keyFiles = list; };
    };
  });
  nixos.options = {
    assertions = list;
    warnings = option (types.listOf types.str) [ ];
    environment.systemPackages = list;
    environment.etc = option (types.attrsOf (types.submodule { options.source = lib.mkOption { type = types.path; }; })) { };
    networking.firewall.allowedTCPPorts = list;
    networking.firewall.enable = yes;
    networking.hostName = text;
    nix.extraOptions = option types.lines "";
    nix.package = option types.package pkgs.nix;
    nix.settings = section;
    services.openssh = {
      enable = option types.bool false;
      listenAddresses = list;
      ports = option (types.listOf types.int) [ 22 ];
      settings = section;
    };
    system.systemBuilderCommands = option types.lines "";
    systemd.packages = list;
    systemd.services = option (types.attrsOf unit) { };
    systemd.tmpfiles.rules = list;
    users.users = option (types.attrsOf user) { };
    users.groups = section;
    # Set by Terraform's builder.
    nix.gc = section;
    system.autoUpgrade.enable = option types.bool false;
    system.nixos.release = text;
    system.stateVersion = text;
    # Set by Terraform's example.
    nixpkgs.flake = { setFlakeRegistry = yes; setNixPath = yes; };
    nixpkgs.hostPlatform = text;
    # Of a host in a virtual machine, where Nix may be off by default.
    nix.enable = option types.bool false;
    networking.primaryIPAddress = text;
    specialisation = section;
    system.switch = section;
    virtualisation = section;
  };

  inherit (lib.evalModules { modules = [ nixos ./boot.nix ./runner.nix module ]; specialArgs = { inherit pkgs; }; }) config;
  failed = builtins.filter (one: ! one.assertion) config.assertions;
in
if failed == [ ] then config else throw "Failed assertions: ${lib.concatStringsSep "\n" (map (one: one.message) failed)}"
