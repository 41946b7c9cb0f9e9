# Stands in for NixOS' pre-switch checks: one program that takes the new system and the action, and fails if a check does.
# host.nix does not import it, so that other tests cover a NixOS without these options.
{ config, lib, pkgs, ... }:
let
  inherit (lib) types;
  program = pkgs.writeShellApplication {
    name = "pre-switch-checks";
    runtimeInputs = [ ];
    text = lib.concatStringsSep "" (map (check: "{\n${check}\n} >&2\n") (builtins.attrValues config.system.preSwitchChecks));
  };
in
{
  options.system = {
    preSwitchChecks = lib.mkOption { type = types.attrsOf types.str; default = { }; };
    preSwitchChecksScript = lib.mkOption { type = types.str; default = "${program}/bin/pre-switch-checks"; };
  };
}
