# Guests as users write them, after Blixard has added its modules. TestMatrixGuests evaluates each.
{ nixpkgs, microvm, modules, name }:
let
  lib = import "${nixpkgs}/lib";
  storeShare = { source = "/nix/store"; mountPoint = "/nix/.ro-store"; tag = "store"; proto = "virtiofs"; };
  forced = { microvm.volumes = lib.mkForce [ { image = "var.img"; mountPoint = "/var"; size = 64; } ]; microvm.preStart = lib.mkForce ""; };
  hasOurKey = config: lib.any (key: lib.hasPrefix "/.host-key/" key.path) config.services.openssh.hostKeys;

  # Each case has a module, and the facts that must be true of its configuration and script.
  cases = {
    forced-volumes.module = { imports = [ forced ]; microvm.shares = [ storeShare ]; };
    forced-volumes.facts = config: _: { "sshd has the VM's key" = hasOurKey config; };

    odd-firecracker.module = { imports = [ forced ]; microvm = { hypervisor = "firecracker"; vcpu = 3; socket = "control.socket"; }; };
    odd-firecracker.facts = config: script: {
      "SMT is off" = lib.hasInfix ''"smt":false'' script;
      "the agent is not read from the user's volume" = lib.hasInfix ''KERNEL=="vdc"'' config.services.udev.extraRules;
    };

    no-erofs.module = { boot.blacklistedKernelModules = [ "erofs" ]; security.lockKernelModules = true; microvm.shares = [ storeShare ]; };
    no-erofs.facts = config: _: { "sshd has a key of its own" = ! hasOurKey config; };

    emulated-cpu.module = { microvm.cpu = "max"; microvm.optimize.enable = false; boot.initrd.systemd.enable = false; };
    emulated-cpu.facts = config: _: { "the scripted initrd does not require the key" = ! config.fileSystems."/.host-key".neededForBoot; };

    own-arguments.module.microvm = {
      extraArgsScript = "echo -name own";
      credentialFiles.token = "/run/secrets/token";
      volumes = [ { image = "/dev/zvol/tank/demo"; mountPoint = null; size = 1024; } ];
      shares = lib.mapAttrsToList (tag: source: { inherit tag source; mountPoint = "/${tag}"; })
        { data = "data"; mail = "/srv/mail"; site = "${./modules}"; store = "/nix/store/"; };
    };

    images.module.microvm = {
      preStart = "rm -f overlay.img";
      volumes = [
        { image = "var.img"; mountPoint = "/var"; size = 32; }
        { image = "overlay.img"; mountPoint = null; size = 16; }
        { image = "./odd.img"; mountPoint = null; size = 16; }
        { image = "given.img"; mountPoint = null; size = 16; autoCreate = false; }
      ];
    };

    own-disks.module = {
      imports = map (file: "${modules}/${file}.nix") [ "core/microvm" "core/storage" ];
      blixard.vm = { hypervisor = "cloud-hypervisor"; memory = 512; volumes = [ { root.size = 64; } ]; };
    };
    own-disks.facts = config: _: {
      "the file system grows with its image" = lib.elem "x-systemd.growfs" config.fileSystems."/".options;
      "a clone does not keep the machine id on its disk" = config.environment.etc ? machine-id;
    };

    uplinks.module.microvm.interfaces = [
      { type = "macvtap"; id = "vm-a"; mac = "02:00:00:00:00:01"; macvtap = { link = "eth1"; mode = "bridge"; }; }
      { type = "bridge"; id = "vm-b"; mac = "02:00:00:00:00:02"; bridge = "br0"; }
    ];

    hotplug.module.microvm = { hypervisor = "cloud-hypervisor"; mem = 512; hotplugMem = 2048; hotpluggedMem = 1024; };
    hotplug.facts = _: script: { "the boot memory is hotplugMem" = lib.hasInfix ",size=2048M" script; };

    profiles.module = {
      imports = map (file: "${modules}/${file}.nix")
        [ "core/microvm" "core/storage" "profiles/container" "profiles/database" "profiles/monitoring" "profiles/webserver" ];
      blixard.vm.hypervisor = "qemu";
      blixard.profiles = { database.backup = true; webserver = { tls = true; hostName = "example.org"; }; };
      security.acme = { acceptTerms = true; defaults.email = "admin@example.org"; };
    };
    profiles.facts = config: _: {
      "the certificates are on a volume" = lib.hasPrefix "/var/www/" config.fileSystems."/var/lib/acme".device or "";
      "an empty web server gets a page" = lib.hasInfix "/var/www/html/index.html" config.systemd.services.nginx-first-page.script or "";
    };
  };

  inspection = { config, options, pkgs, ... }:
    let
      inherit (import ./inspect.nix { inherit config options pkgs; }) script problems;
      untrue = lib.attrNames (lib.filterAttrs (_: holds: ! holds) ((cases.${name}.facts or (_: _: { })) config script));
    in
    {
      system.stateVersion = "25.11";
      microvm.declaredRunner = config.microvm.runner.${config.microvm.hypervisor} // {
        inspection = { inherit script; problems = problems ++ map (fact: "untrue: ${fact}") untrue; };
      };
    };

  guest = import "${nixpkgs}/nixos/lib/eval-config.nix" {
    system = "x86_64-linux";
    modules = [ "${microvm}/nixos-modules/microvm" inspection cases.${name}.module ];
  };
  vms = import "${modules}/user-flake.nix" { nixosConfigurations.${name} = guest; } "x86_64-linux";
in
(vms.runner { inherit name; attribute = name; reserved = { }; }).inspection // { inherit (vms.describe name name) config; }
