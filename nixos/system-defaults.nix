# Defaults for the [system] table, from the host's sshd.
{ config, lib }:

let
  inherit (builtins) concatMap filter;
  sshd = config.services.openssh;

  # A key with options, such as `from=` or `cert-authority`, may not be accepted from a witness.
  plainKey = line: builtins.match "[[:space:]]*((ssh|ecdsa|sk)-[^[:space:]]+[[:space:]]+AAAA[^[:space:]]+).*" line;
  logins =
    user:
    let
      declared = user.openssh.authorizedKeys;
      lines = concatMap (lib.splitString "\n") (declared.keys ++ map builtins.readFile declared.keyFiles);
    in
    map (found: { user = user.name; key = builtins.head found; }) (filter (found: found != null) (map plainKey lines));

  refusesRoot = lib.elem (sshd.settings.PermitRootLogin or null) [ "no" "forced-commands-only" ];
  users = filter (user: !(user.name == "root" && refusesRoot)) (builtins.attrValues config.users.users);
  # One working login confirms a system, so the key of an account such as `git` must not hide that the administrators are locked out.
  adminLogins = concatMap logins (filter (user: user.name == "root" || lib.elem "wheel" user.extraGroups) users);

  ports = concatMap (address: if address.port == null then sshd.ports else [ address.port ]) sshd.listenAddresses ++ sshd.ports;
in
{
  kind = "nixos";
  ssh = if !sshd.enable then null else if adminLogins != [ ] then adminLogins else concatMap logins users;
  ssh_port = if sshd.enable && ports != [ ] then builtins.head ports else null;
}
