{
  description = "The smallest release: bin/serve and bin/migrate";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.11";

  outputs =
    { nixpkgs, ... }:
    let
      pkgs = nixpkgs.legacyPackages.x86_64-linux;
      script = name: text: pkgs.writeShellApplication { inherit name text; runtimeInputs = [ pkgs.busybox ]; };

      # main.tf names /up as the health check.
      pages = pkgs.runCommandLocal "pages" { } ''
        mkdir $out
        echo hello > $out/index.html
        echo ok > $out/up
      '';

      # Runs on every host. It stays in the foreground, and listens on PORT.
      serve = script "serve" ''
        exec busybox httpd -f -p "$PORT" -h ${pages}
      '';

      # Runs once, on one host, before any host starts the release.
      migrate = script "migrate" ''
        echo "there is no database to migrate yet"
      '';
    in
    {
      packages.x86_64-linux.default = pkgs.runCommandLocal "hello" { } ''
        install -D --target-directory=$out/bin ${serve}/bin/serve ${migrate}/bin/migrate
      '';
    };
}
