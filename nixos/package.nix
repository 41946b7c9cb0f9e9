# The programs of a host, and their systemd units. Everything comes from the lock file, so there is no hash to renew.
{
  lib,
  rustPlatform,
  # Clients of AWS: they take 9 GB of memory to build.
  withAws ? false,
  # For `--version`: the sources have no repository here.
  commit ? "",
}:

rustPlatform.buildRustPackage {
  pname = "deployinator";
  version = (lib.importTOML ../Cargo.toml).workspace.package.version;

  # A build of the command line reads pages of docs, and cargo wants all members of the workspace to be there.
  src = lib.fileset.toSource {
    root = ../.;
    fileset = lib.fileset.unions [
      ../.cargo/config.toml
      ../Cargo.lock
      ../Cargo.toml
      ../crates
      ../docs
      ../packaging/inventory
      ../packaging/monitoring
      ../packaging/needrestart.conf
      ../packaging/nginx
      ../packaging/systemd
      ../proto
      ../tests
    ];
  };
  # Unless the caller gives one, callPackage passes nixpkgs' program of that name.
  env.DEPLOYINATOR_COMMIT = if builtins.isString commit then commit else "";
  cargoLock.lockFile = ../Cargo.lock;
  # Newer releases of nixpkgs have crates link the system's zstd and aws-lc. The tests ran with those of the lock file.
  dontCargoUseSystemLibs = true;

  buildType = "dist";
  cargoBuildFlags = [
    "--bins"
    "--package=agent"
    "--package=cli"
    "--package=supervisor"
  ];
  buildFeatures = lib.optionals withAws [ "agent/aws" "cli/aws" ];
  # The tests start fleets, and `cargo test` runs them.
  doCheck = false;

  postInstall = ''
    install -D --mode=644 --target-directory="$out/lib/systemd/system" packaging/systemd/*.service
    install -D --target-directory="$out/share/deployinator/nginx" packaging/nginx/*
    install -D --target-directory="$out/share/deployinator/inventory" packaging/inventory/*
    install -D --mode=644 --target-directory="$out/share/deployinator/monitoring" packaging/monitoring/* docs/guide/monitoring.md
  '';

  meta = {
    description = "Rolls out new releases of your services to a fleet of Linux hosts";
    license = lib.licenses.asl20;
    platforms = lib.platforms.linux;
    mainProgram = "deployinator";
  };
}
