# Stands in for nixpkgs' packages. Programs are nothing but a path; what our modules build themselves is built, by the shell of this machine.
{ lib, programs ? "/nonexistent" }:
let
  built = name: script: derivation {
    inherit name;
    system = builtins.currentSystem;
    builder = "/bin/sh";
    args = [ "-ec" script ];
    PATH = "/usr/bin:/bin";
  };
  package = name: { inherit name; outPath = "/programs/${name}"; };
  onPath = inputs: lib.concatStringsSep "" (map (input: "PATH=${input}/bin:$PATH\n") inputs);

  # JSON's texts, numbers and lists are TOML's as well; tables are not.
  inline = value:
    if builtins.isAttrs value then "{ ${lib.concatStringsSep ", " (pairs value)} }"
    else if builtins.isList value then "[${lib.concatStringsSep ", " (map inline value)}]"
    else if value == null then throw "TOML has no null"
    else builtins.toJSON value;
  pairs = table: builtins.attrValues (builtins.mapAttrs (name: value: "${builtins.toJSON name} = ${inline value}") table);

  tomlValue = with lib.types; oneOf [ bool int float str path (attrsOf tomlValue) (listOf tomlValue) ] // { description = "TOML value"; };
in
{
  inherit lib;
  formats.toml = { }: {
    type = tomlValue;
    generate = name: value: builtins.toFile name (lib.concatStringsSep "\n" (pairs value) + "\n");
  };
  runCommandLocal = name: { }: built name;
  writeShellApplication = { name, runtimeInputs, text }: built name ''
    mkdir -p $out/bin
    cp ${builtins.toFile name "#!/bin/bash\nset -euo pipefail\n${onPath runtimeInputs}${text}"} $out/bin/${name}
    chmod +x $out/bin/${name}
  '';
  writeTextFile = text: package text.name;
  callPackage = file: arguments: {
    name = "deployinator";
    outPath = programs;
    # What the package is made of, for those who ask.
    made = import file ({ inherit lib; rustPlatform.buildRustPackage = made: made; } // arguments);
  };
}
// lib.genAttrs [ "awscli2" "busybox" "jq" "nftables" "nix" "openssh" ] package
