# Stands in for a finished NixOS system with a module of ours: as much of one as another system can switch to.
{ lib ? import ./lib.nix, programs, module }:
let
  pkgs = import ./pkgs.nix { inherit lib; };
  etc = import ./etc.nix { inherit lib programs module; };
  host = import ./host.nix { inherit lib programs module; };
  inhibitors = builtins.toFile "switch-inhibitors" (builtins.toJSON (host.system.switch.inhibitors or { }));
in
pkgs.runCommandLocal "nixos-system" { } ''
  mkdir -p $out/sw
  ln -s ${etc} $out/etc
  ln -s ${programs}/bin $out/sw/bin
  cp ${inhibitors} $out/switch-inhibitors
  install -D ${./switch.sh} $out/bin/switch-to-configuration
  ${host.system.systemBuilderCommands}
''
