# Builds the example's Elixir application without nixpkgs, with the machine's own Elixir. Needs `sandbox = false`.
#
#   nix-build tests/elixir/shop.nix --argstr version 1.0.1 --arg broken true
#
# As with nixpkgs' mixRelease, the result has no cookie, and each program in bin is a wrapper that names the store path.
{
  version ? "1.0.0",
  broken ? false,
  # Without rel/env.sh.eex, this is an ordinary release that has only the settings of `deployinator init`.
  withConsole ? true,
  src ? ../../terraform/examples/nixos/app,
}:
derivation {
  name = "shop-${version}";
  # A flake cannot ask for the system.
  system = builtins.currentSystem or "x86_64-linux";
  src = builtins.path {
    name = "source";
    path = src;
    filter = path: _: baseNameOf path != "_build" && (withConsole || baseNameOf path != "rel");
  };
  PATH = "/usr/bin:/bin";
  LANG = "C.UTF-8";
  MIX_ENV = "prod";
  SHOP_VERSION = version;
  SHOP_BROKEN = builtins.toJSON broken;
  builder = "/bin/sh";
  args = [
    "-ec"
    ''
      export HOME="$TMPDIR"
      cp -r --no-preserve=mode "$src" source
      cd source
      mix do compile --warnings-as-errors + release --quiet --path "$out"
      cp deployinator.toml "$out/"
      rm -f "$out/releases/COOKIE" "$out"/bin/*.bat
      for program in "$out"/bin/*; do
        wrapped="$out/bin/.$(basename "$program")-wrapped"
        mv "$program" "$wrapped"
        printf '#!/bin/bash -e\nexport PATH="/usr/bin:/bin:$PATH"\nexec -a "$0" "%s" "$@"\n' "$wrapped" > "$program"
        chmod +x "$program"
      done
    ''
  ];
}
