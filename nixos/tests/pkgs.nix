# Stands in for nixpkgs' packages. A package is a folder of links to this machine's programs; what our modules build themselves is built, by its shell.
{ lib, programs ? "/nonexistent" }:
let
  built = builtWith { };
  builtWith = more: name: script: derivation (more // {
    inherit name;
    # A flake cannot ask for the system.
    system = builtins.currentSystem or "x86_64-linux";
    builder = "/bin/sh";
    args = [ "-ec" script ];
    PATH = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin";
    # Should the agent be a build with AWS, its check must not reach the metadata service of the machine that runs the tests.
    AWS_EC2_METADATA_SERVICE_ENDPOINT = "http://127.0.0.1:1";
  });
  package = name: { inherit name; outPath = "/programs/${name}"; };
  # Not `command -v`, which names no file for the shell's builtins.
  linked = name: names: built name ''
    mkdir -p $out/bin
    for program in ${names}; do
      if found=$(which $program); then ln -s $found $out/bin/; fi
    done
  '';
  onPath = inputs: lib.concatStringsSep "" (map (input: "PATH=${input}/bin:$PATH\n") inputs);

  # JSON's texts, numbers and lists are TOML's as well; tables are not.
  inline = value:
    if builtins.isAttrs value then "{ ${lib.concatStringsSep ", " (pairs value)} }"
    else if builtins.isList value then "[${lib.concatStringsSep ", " (map inline value)}]"
    else if value == null then throw "TOML has no null"
    else builtins.toJSON value;
  pairs = table: builtins.attrValues (builtins.mapAttrs (name: value: "${builtins.toJSON name} = ${inline value}") table);

  # callPackage fills every argument that nixpkgs has, even one with a default.
  scope = { inherit lib; rustPlatform.buildRustPackage = made: made; commit = package "commit"; };

  tomlValue = with lib.types; oneOf [ bool int float str path (attrsOf tomlValue) (listOf tomlValue) ] // { description = "TOML value"; };
in
{
  inherit lib;
  formats.toml = { }: {
    type = tomlValue;
    generate = name: value: builtins.toFile name (lib.concatStringsSep "\n" (pairs value) + "\n");
  };
  runCommandLocal = name: { }: built name;
  writeShellApplication = { name, runtimeInputs, text }: builtWith { text = "#!/bin/bash\nset -euo pipefail\n${onPath runtimeInputs}${text}"; } name ''
    mkdir -p $out/bin
    printf %s "$text" > $out/bin/${name}
    chmod +x $out/bin/${name}
    # As in nixpkgs, any remark fails the build.
    shellcheck $out/bin/${name}
  '';
  writeTextFile = text: package text.name;
  callPackage = file: arguments: {
    type = "derivation";
    name = "deployinator";
    outPath = programs;
    # What the package is made of, for those who ask.
    made = import file (builtins.intersectAttrs (builtins.functionArgs (import file)) scope // arguments);
  };
}
# Tests that run the command line of AWS put their own there.
// lib.genAttrs [ "awscli2" "busybox" ] package
// lib.mapAttrs linked {
  bash = "bash sh";
  coreutils = "basename cat chmod cp cut date dirname env head id install kill ln ls mkdir mktemp mv readlink rm sleep tail tee touch tr uname";
  curl = "curl";
  findutils = "find xargs";
  git = "git";
  gnugrep = "grep";
  gnused = "sed";
  gnutar = "tar";
  gzip = "gzip";
  jq = "jq";
  nftables = "nft";
  nix = "nix nix-build nix-env nix-instantiate nix-store";
  openssh = "ssh ssh-keygen";
  runc = "runc";
  systemd = "journalctl systemctl systemd-notify systemd-run";
}
