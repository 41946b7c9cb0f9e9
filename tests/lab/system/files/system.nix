# A stand-in for a NixOS system. Its programs are links to those of the machine, so its closure has a few kilobytes.
{ label, files, kernel, programs }:

let
  build = name: script: derivation {
    inherit name;
    system = builtins.currentSystem;
    builder = "/bin/bash";
    # Without `exit`, bash would exec the last command, which Nix kills when it closes its output.
    args = [ "-ec" "export PATH=/usr/sbin:/usr/bin; mkdir $out; cd $out; ${script}\nexit" ];
  };
  linux = build "linux-${kernel}" "echo ${kernel} | tee bzImage >initrd; mkdir lib";
  package = build "deployinator" "mkdir bin; ln -s ${programs}/deployinator{,d,d-keeper} bin";
in
build "nixos-system-${label}" ''
  cp -a ${files}/. ${toString ./.}/{activate,init,install-boot-loader} .
  mkdir -p bin sw/bin
  cp ${toString ./switch-to-configuration} bin
  find . -type f -exec sed -i "s|@out@|$out|g; s|@package@|${package}|g" {} +
  ln -s ${linux}/bzImage kernel
  ln -s ${linux}/initrd initrd
  ln -s ${linux} kernel-modules
  ln -s /usr systemd
  ln -s $(type -P nix nix-env nix-store sh ssh ssh-keygen sshd systemctl systemd-run) sw/bin
''
