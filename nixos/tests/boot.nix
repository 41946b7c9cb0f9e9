# Stands in for NixOS' boot loader options, with their defaults. It installs nothing.
{ config, lib, ... }:
let
  inherit (lib) types;
  option = type: default: lib.mkOption { inherit type default; };
  off = option types.bool false;
  lines = option types.lines "";
  inherit (config.boot) loader;
in
{
  options.boot = {
    kernelParams = option (types.listOf types.str) [ ];
    crashDump.enable = off;
    # Not part of NixOS, so `enable` is missing unless a test sets it.
    lanzaboote = option (types.attrsOf types.raw) { };
    loader = lib.genAttrs [ "external" "generationsDir" "generic-extlinux-compatible" "initScript" "limine" "refind" ] (_: { enable = off; }) // {
      timeout = option (types.nullOr types.int) 5;
      systemd-boot = { enable = off; extraInstallCommands = lines; };
      grub = {
        enable = option types.bool (!(loader.systemd-boot.enable || loader.external.enable || loader.limine.enable));
        configurationLimit = option types.int 100;
        default = option (types.oneOf [ types.int types.str ]) "0";
        extraConfig = lines;
        extraEntries = lines;
        extraEntriesBeforeNixOS = off;
        mirroredBoots = option (types.listOf types.raw) [ { path = "/boot"; } ];
        users = option (types.attrsOf types.raw) { };
      };
    };
  };
}
