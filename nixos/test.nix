# Three hosts and a cache in virtual machines: `nix build .#checks.x86_64-linux.fleet`. Needs KVM.
# It has never run on NixOS.
{ lib, pkgs, ... }:

let
  hosts = [
    "h1"
    "h2"
    "h3"
  ];
  # Written by the test, as userdata would be: the cache makes its key when it runs.
  late = "20-cache.toml";

  release = pkgs.writeTextFile {
    name = "web-1";
    destination = "/bin/serve";
    executable = true;
    text = ''
      #!/bin/sh
      # `sed` is found by the PATH that the module gives to services.
      echo "release 1" | sed s/release/serves/ > /tmp/index.html
      exec ${pkgs.busybox}/bin/busybox httpd -f -p "$PORT" -h /tmp
    '';
  };

  host =
    { config, nodes, ... }:
    {
      imports = [ ./default.nix ];
      # Test machines may have Nix turned off by default.
      nix.enable = true;
      virtualisation.writableStore = true;
      system.switch.enable = true;
      # Test machines boot their kernel directly.
      boot.loader.grub.enable = false;
      networking.firewall.allowedTCPPorts = [ 8080 ];
      services.deployinator = {
        enable = true;
        openFirewall = true;
        requiredFiles = [ late ];
        settings = {
          agent.host = config.networking.hostName;
          agent.listen = "${config.networking.primaryIPAddress}:7100";
          cluster.name = "test";
          cluster.bootstrap_expect = 3;
          transport.insecure = true;
          inventory.kind = "static";
          inventory.hosts = map (name: {
            host = name;
            address = "${nodes.${name}.networking.primaryIPAddress}:7100";
          }) hosts;
          store.kind = "nix";
          system.deadlines.confirm = "30s";
          # Silences the warning that there is no boot loader. No release here needs a reboot.
          system.unguarded_boot = true;
          service.web = {
            port = 8080;
            probe = {
              kind = "http";
              path = "/index.html";
            };
            limits.memory_bytes = 104857600;
          };
        };
      };
      specialisation.changed.configuration.services.deployinator.settings.agent.log = "debug";
      specialisation.good.configuration.environment.etc.released.text = "good";
      specialisation.unreachable.configuration.services.deployinator.openFirewall = lib.mkForce false;
    };
in
{
  name = "deployinator-fleet";

  nodes = lib.genAttrs hosts (_: host) // {
    cache = {
      nix.enable = true;
      networking.firewall.allowedTCPPorts = [ 80 ];
      virtualisation.additionalPaths = [ release ];
      services.nginx.enable = true;
      services.nginx.virtualHosts.cache.root = "/var/cache/nix";
    };
  };

  testScript =
    { nodes, ... }:
    ''
      agents = "DEPLOYINATOR_AGENTS=${nodes.h1.networking.primaryIPAddress}:7100"
      # The service's pid, and the limit that its cgroup has. The oldest process, as busybox forks for each request.
      state = "pid=$(pgrep -o -f 'busybo[x] httpd') && echo $pid && cat /sys/fs/cgroup$(cut -d: -f3 /proc/$pid/cgroup)/memory.max"

      start_all()
      cache.wait_for_unit("nginx.service")
      cache.succeed("nix-store --generate-binary-cache-key cache-1 /root/secret /root/public")
      cache.succeed(
          "nix --extra-experimental-features nix-command copy"
          " --to 'file:///var/cache/nix?compression=zstd&secret-key=/root/secret' ${release}"
      )
      key = cache.succeed("cat /root/public").strip()
      late = f'[store]\nsubstituters = ["http://cache"]\ntrusted_public_keys = ["{key}"]\n'

      for host in [h1, h2, h3]:
          host.wait_for_unit("multi-user.target")
          host.succeed("nix-env --profile /nix/var/nix/profiles/system --set $(readlink -f /run/current-system)")
          host.fail("systemctl is-active deployinatord")
          host.succeed(f"echo '{late}' > /etc/deployinator/${late}")
          host.succeed("systemctl restart deployinatord")

      h1.wait_until_succeeds(f"{agents} deployinator status")
      h1.succeed(f"{agents} deployinator push ${release} --service web --wait")
      # A host that enrols after the push gets the release later.
      for name in ["h1", "h2", "h3"]:
          assert "serves 1" in cache.wait_until_succeeds(f"curl --fail http://{name}:8080/index.html")

      def agent():
          return h2.succeed("systemctl show --property MainPID deployinatord")

      for act in [
          "systemctl restart deployinatord",
          "/run/current-system/specialisation/changed/bin/switch-to-configuration test",
      ]:
          before, agent_before = h2.succeed(state), agent()
          assert "104857600" in before, f"the limit is not kept: {before}"
          h2.succeed(act)
          h2.wait_for_unit("deployinatord.service")
          assert agent() != agent_before, f"{act}: the agent is the same"
          assert h2.succeed(state) == before, f"{act}: the service is another one, or has lost its limit"

      def specialisation(name):
          return h3.succeed(f"readlink -f /run/booted-system/specialisation/{name}").strip()

      # Hosts accept only signed paths, and neither the index nor the systems are in the cache.
      secret = cache.succeed("cat /root/secret").strip()
      h3.succeed(f"echo -n '{secret}' > /root/secret")

      good, unreachable = specialisation("good"), specialisation("unreachable")
      h3.succeed(f"{agents} sh ${./test-releases.sh} h3 {good} {unreachable} /root/secret >&2")
      for link in ["/run/current-system", "/nix/var/nix/profiles/system"]:
          assert h3.succeed(f"readlink -f {link}").strip() == good, link
      assert "serves 1" in cache.succeed("curl --fail http://h3:8080/index.html")
    '';
}
