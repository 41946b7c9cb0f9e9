# The options that prevent a trial boot, or the fallback to the old system after it.
# Each is a clause that follows "it needs a trial boot, but ". Any option may be missing, as lanzaboote's usually is.
{ config, lib }:

let
  inherit (builtins) any filter match;
  inherit (lib) optional;
  loader = config.boot.loader or { };
  grub = loader.grub or { };
  timeout = loader.timeout or 5;

  # Whether a line of a script matches from its first word. Comments therefore do not match.
  hasLine = pattern: script: any (line: match "[[:space:]]*(${pattern})" line != null) (lib.splitString "\n" script);
  addsEntry = hasLine "(menuentry|submenu)[[:space:]].*";
  # GRUB runs extraConfig after it has chosen the default entry and the timeout.
  extraConfig = grub.extraConfig or "";
  sets = variable: value: hasLine "(set[[:space:]]+)?${variable}=${value}" extraConfig;

  waitsForever = "the boot menu waits for a key forever; set boot.loader.timeout to a number of seconds";

  default = toString (grub.default or 0);
  mirrors = filter (path: match "/boot/*" path == null) (map (mirror: mirror.path) (grub.mirroredBoots or [ ]));
  ofGrub =
    optional (default == "saved")
      "GRUB's default entry is \"saved\", so a failed trial would boot again; remove boot.loader.grub.default"
    ++ optional (default != "saved" && default != "0")
      "GRUB's default entry is \"${default}\", which may not be the old system; remove boot.loader.grub.default"
    ++ optional (grub.extraEntriesBeforeNixOS or false && addsEntry (grub.extraEntries or ""))
      "GRUB's first entry is not the old system; remove boot.loader.grub.extraEntriesBeforeNixOS"
    ++ optional (addsEntry extraConfig)
      "GRUB's first entry is not the old system; move the entries in boot.loader.grub.extraConfig to boot.loader.grub.extraEntries"
    ++ optional (sets "default" ".*")
      "GRUB would ignore the trial's entry; remove `set default` from boot.loader.grub.extraConfig"
    ++ optional (grub.users or { } != { })
      "GRUB has a password, which a trial's entry would ask for; remove boot.loader.grub.users"
    ++ optional (sets "superusers" ".*")
      "GRUB restricts its entries, including a trial's; remove `set superusers` from boot.loader.grub.extraConfig"
    ++ optional (grub.configurationLimit or 100 < 1)
      "GRUB's menu lists no generations; set boot.loader.grub.configurationLimit to 1 or more, with lib.mkForce if an imported module sets it"
    ++ optional (mirrors != [ ])
      "GRUB may boot from ${lib.concatStringsSep " or " mirrors}, and a trial is selected only in /boot; keep only /boot in boot.loader.grub.mirroredBoots"
    ++ optional (timeout == null || timeout < 0) waitsForever
    ++ optional (sets "timeout" "[\"']?-.*")
      "the boot menu waits for a key forever; remove `set timeout` from boot.loader.grub.extraConfig";

  ofSystemdBoot =
    optional (timeout == null) waitsForever
    # NixOS has no option for a saved default, so people edit loader.conf after the installer.
    ++ optional (hasLine "[^#]*@saved.*" (loader.systemd-boot.extraInstallCommands or ""))
      "systemd-boot's default entry is @saved, which may not be the old system; remove that from boot.loader.systemd-boot.extraInstallCommands";

  others = filter (name: loader.${name}.enable or false) [
    "external"
    "generationsDir"
    "generic-extlinux-compatible"
    "initScript"
    "limine"
    "refind"
  ];
in
# lanzaboote comes first, because it also enables boot.loader.external.
if config.boot.lanzaboote.enable or false then
  [ "lanzaboote writes no boot entry for a trial; replace boot.lanzaboote.enable with boot.loader.systemd-boot.enable" ]
else if others != [ ] then
  map (name: "only GRUB and systemd-boot are supported; replace boot.loader.${name}.enable with one of them") others
else if loader.systemd-boot.enable or false then
  ofSystemdBoot
else if grub.enable or true then
  ofGrub
else
  [ "no boot loader is enabled; set boot.loader.grub.enable or boot.loader.systemd-boot.enable" ]
