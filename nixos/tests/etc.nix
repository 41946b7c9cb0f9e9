# What a host has in /etc as NixOS writes it, in a folder: the files of our modules, and the units for its systemd.
{ lib ? import ./lib.nix, programs ? "/nonexistent", module }:
let
  pkgs = import ./pkgs.nix { inherit lib; };
  host = import ./host.nix { inherit lib programs module; };
  inherit (host.systemd) services;

  written = value: if value == true then "yes" else if value == false then "no" else toString value;
  lines = section: lib.concatStringsSep "\n" (builtins.concatMap (name:
    let value = section.${name}; in map (one: "${name}=${written one}") (if builtins.isList value then value else [ value ])) (builtins.attrNames section));

  file = name: unit:
    let
      # NixOS gives every unit these five packages, and has nothing in /usr/bin.
      path = lib.concatStringsSep ":" (map (package: "${package}/bin") (unit.path ++ (with pkgs; [ coreutils findutils gnugrep gnused systemd ])));
      script = pkgs.writeShellApplication { inherit name; runtimeInputs = [ ]; text = unit.script; };
      description = if unit.description == "" then { } else { Description = unit.description; };
    in ''
      [Unit]
      ${lines (description // { Wants = unit.wants; After = unit.after; Before = unit.before; } // unit.unitConfig)}
      ${lines { X-Restart-Triggers = unit.restartTriggers; }}
      [Service]
      ${lines { X-RestartIfChanged = unit.restartIfChanged; X-StopIfChanged = unit.stopIfChanged; }}
      Environment=PATH=${path}
      ${lines ((if unit.script == "" then { } else { ExecStart = "${script}/bin/${name}"; }) // unit.serviceConfig)}
    '';
  install = name:
    let
      unit = services.${name};
      link = kind: other: "mkdir -p ${other}.${kind}; ln -s ../${name}.service ${other}.${kind}/";
    in
    lib.concatStringsSep "\n" (
      # A unit that a package has is added to.
      [
        "file=${name}.service; [ ! -e $file ] || { mkdir $file.d; file=$file.d/overrides.conf; }"
        "cat > $file <<'END_OF_UNIT'\n${file name unit}END_OF_UNIT"
      ]
      ++ map (link "wants") unit.wantedBy
      ++ map (link "requires") unit.requiredBy
    );
  # For `systemd-sysusers nixos.conf`.
  users = builtins.toFile "nixos.conf" (lib.concatStringsSep "" (map (name: "u ${name}\n") (builtins.attrNames host.users.users)));
  copy = name: "mkdir -p $(dirname $out/${name}); cp ${host.environment.etc.${name}.source} $out/${name}";
in
pkgs.runCommandLocal "etc" { } (lib.concatStringsSep "\n" (
  [ "install -D ${users} $out/sysusers.d/nixos.conf" "mkdir -p $out/systemd/system; cd $out/systemd/system" ]
  ++ map (package: "cp ${package}/lib/systemd/system/* .") host.systemd.packages
  ++ map install (builtins.attrNames services)
  ++ map copy (builtins.attrNames host.environment.etc)
) + "\n")
