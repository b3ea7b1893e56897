# Guests as users write them, after Blixard has added its modules. TestMatrixGuests evaluates each.
# TestMatrixPins evaluates those named pin-HYPERVISOR, also with old versions of microvm.nix.
{ nixpkgs, microvm, agenix, sops-nix, modules, name }:
let
  lib = import "${nixpkgs}/lib";
  hasScriptedInitrd = builtins.pathExists "${nixpkgs}/nixos/modules/system/boot/stage-1-init.sh";
  storeShare = { source = "/nix/store"; mountPoint = "/nix/.ro-store"; tag = "store"; proto = "virtiofs"; };
  tap = { type = "tap"; id = "vm-demo"; mac = "02:00:00:00:00:01"; };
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

    # By default, both programs take the keys of sshd.
    shared-keys.module = { config, ... }:
      let directories = lib.unique (map dirOf (config.age.identityPaths ++ config.sops.age.sshKeyPaths)); in
      {
        imports = [ "${agenix}/modules/age.nix" "${sops-nix}/modules/sops" ];
        services.openssh.enable = true;
        microvm.shares = map (dir: { tag = baseNameOf dir; source = "/srv${dir}"; mountPoint = dir; }) directories;
        fileSystems = lib.genAttrs directories (_: { neededForBoot = true; });
      };
    shared-keys.facts = config: _: { "sshd keeps the key in its share" = ! hasOurKey config; };

    sops.module = { imports = [ "${sops-nix}/modules/sops" ]; sops = { secrets.token.sopsFile = ./guests.nix; validateSopsFiles = false; }; };
    sops.facts = config: _:
      let
        restoresAfterSops = script: builtins.match ".*/bin/sops-install-secrets .*-blixard-restore-secrets.*" script != null;
      in
      {
        "sops-nix finds the VM's key without sshd" = config.sops.age.sshKeyPaths == [ "/.host-key/ssh_host_ed25519_key" ];
        "an activation restores the cluster's secrets" = restoresAfterSops config.system.activationScripts.script;
        "so does a dry one" = restoresAfterSops config.system.dryActivationScript;
      };

    emulated-cpu.module = {
      imports = lib.optional hasScriptedInitrd { boot.initrd.systemd.enable = false; };
      microvm = { cpu = "max"; optimize.enable = false; };
    };
    emulated-cpu.facts = config: _: {
      "only the initrd with systemd requires the key" = config.fileSystems."/.host-key".neededForBoot != hasScriptedInitrd;
      "the scripted initrd reports a failure" = hasScriptedInitrd -> lib.hasInfix "blixard-boot: failed" config.boot.initrd.preFailCommands;
    };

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

    # Each path that this guest imports has another difficulty.
    imports.imports = lib.mapAttrsToList (path: image: { inherit path image; }) {
      "/srv/demo/etc" = "etc.img";
      "/srv/demo/persist" = "persist.img";
      "/srv/demo/db" = "db.img";
      "/srv/demo/home.img" = "home.img";
      "/srv/dropped" = "dropped.img";
    };
    imports.module = {
      microvm.volumes = lib.mkForce [
        { image = "/srv/demo/home.img"; mountPoint = "/home"; size = 64; }
        { image = "own.img"; mountPoint = "/srv"; size = 16; }
      ];
      microvm.shares = lib.mkForce [
        (storeShare // { source = "/nix/store/"; })
        { tag = "etc"; source = "/srv/demo/etc/"; mountPoint = "/etc"; proto = "virtiofs"; }
        { tag = "persist"; source = "/srv/demo//persist"; mountPoint = "/persist"; }
        { tag = "db"; source = "/srv/demo/db"; mountPoint = "/persist/db"; }
        { tag = "media"; source = "/srv/media"; mountPoint = "/media"; proto = "virtiofs"; readOnly = true; socket = "/run/media.sock"; }
      ];
      microvm.socket = "/run/demo/control.sock";
      fileSystems."/persist" = { neededForBoot = true; options = [ "cache=loose" "noatime" ]; };
      fileSystems."/persist/db" = lib.mkForce { device = "db"; fsType = "9p"; options = [ "trans=virtio" "nofail" ]; };
    };
    imports.facts = config: script:
      let
        fs = config.fileSystems;
        images = map (v: v.image) config.microvm.volumes;
      in
      {
        "the guest's own disks keep their letters" = fs."/home".device == "/dev/vdb" && fs."/srv".device == "/dev/vdc" && lib.head images == "home.img";
        "each share is the disk with its image" = lib.all
          (pair: fs.${pair.fst}.fsType == "ext4" && lib.hasInfix "id=${baseNameOf fs.${pair.fst}.device},format=raw,file=${pair.snd}," script)
          (lib.zipLists [ "/etc" "/persist" "/persist/db" ] [ "etc.img" "persist.img" "db.img" ]);
        "the initrd mounts what it mounted before" = lib.all (path: lib.elem "x-initrd.mount" fs.${path}.options) [ "/etc" "/persist" ]
          && ! lib.elem "x-initrd.mount" fs."/persist/db".options;
        "general options are kept" = lib.elem "noatime" fs."/persist".options && lib.elem "nofail" fs."/persist/db".options;
        "options of 9p are dropped" = lib.intersectLists [ "cache=loose" "trans=virtio" ] (fs."/persist".options ++ fs."/persist/db".options) == [ ];
        "imported file systems grow" = lib.all (path: lib.elem "x-systemd.growfs" fs.${path}.options) [ "/etc" "/persist/db" "/home" ];
        "the runner creates no imported image" = ! lib.hasInfix "touch 'home.img'" script && ! lib.hasInfix "touch 'etc.img'" script;
        "no socket is outside of the directory" = ! lib.hasInfix "/run/media.sock" script && ! lib.hasInfix "/run/demo" script;
        "sshd keeps the key in /etc" = ! hasOurKey config;
      };

    # One disk replaces five shares.
    nested.imports = [ { path = "/tank/feed"; image = "feed.img"; } ];
    nested.module = {
      services.openssh.enable = true;
      microvm.shares = [
        storeShare
        { tag = "keys"; source = "/tank/feed/keys/"; mountPoint = "/etc/ssh"; proto = "virtiofs"; }
        { tag = "keep"; source = "/tank/feed"; mountPoint = "/keep"; proto = "virtiofs"; }
        { tag = "log"; source = "/tank/feed/log"; mountPoint = "/var/log"; }
        { tag = "site"; source = "/tank/feed/site"; mountPoint = "/keep/site"; readOnly = true; }
        { tag = "old"; source = "/tank/feed/log/old"; mountPoint = "/old"; }
      ];
    };
    nested.facts = config: _:
      let
        fs = config.fileSystems;
        has = option: path: lib.elem option fs.${path}.options;
        binds = { "/etc/ssh" = "/keep/keys"; "/var/log" = "/keep/log"; "/keep/site" = "/keep/site"; "/old" = "/keep/log/old"; };
      in
      {
        "only the store is still a share" = lib.length config.microvm.shares == 1 && fs."/keep".fsType == "ext4";
        "each inner share is a bind mount" = lib.all (path: fs.${path}.device == binds.${path} && has "bind" path && fs.${path}.depends == [ "/keep" ]) (lib.attrNames binds);
        "the initrd mounts the disk for /var/log" = has "x-initrd.mount" "/keep" && has "x-initrd.mount" "/var/log" && ! has "x-initrd.mount" "/old";
        "a read-only share stays so" = has "ro" "/keep/site" && ! has "ro" "/etc/ssh" && ! has "ro" "/keep";
        "sshd keeps the key in /etc/ssh" = ! hasOurKey config;
      };

    named-interface.module = { microvm.interfaces = [ tap ]; networking.firewall.interfaces.enp0s7.allowedTCPPorts = [ 80 ]; };
    named-interface.facts = config: _: {
      "the interface keeps its name" = lib.hasInfix "Name=enp0s7" config.systemd.network.units."98-blixard-interface-name.link".text or "";
    };

    # This guest reads the option from which its runner loses the tap, and has a line for the host's bridge.
    moved-tap.movedTaps = [ "vm-demo" "vm-b" ];
    moved-tap.module = { config, ... }: {
      microvm.interfaces = [ tap { type = "bridge"; id = "vm-b"; mac = "02:00:00:00:00:02"; bridge = "br0"; } ];
      microvm.binScripts.tap-up = lib.mkAfter "ip link set ${(lib.head config.microvm.interfaces).id} master inner";
      systemd.network.networks.lan = { matchConfig.MACAddress = (lib.head config.microvm.interfaces).mac; address = [ "10.9.0.2/24" ]; };
      systemd.network.networks.other.addresses = [ { Address = "fd00::2/64"; } ];
      networking.interfaces.eth1.ipv4.addresses = [ { address = "10.8.0.2"; prefixLength = 24; } ];
    };
    moved-tap.facts = config: script: {
      "the runner has no interface" = ! lib.hasInfix "-netdev" script;
      "the runner creates no tap" = ! config.microvm.binScripts ? tap-up;
    };

    ingress.ingress = { mac = "02:00:00:00:00:09"; cidr = "10.210.0.0/16"; };
    ingress.module = { microvm.interfaces = [ tap ]; systemd.network.networks."10-lan".matchConfig.Type = "ether"; };
    ingress.facts = config: _: {
      "the first file configures the added interface" =
        lib.head (lib.filter (lib.hasSuffix ".network") (lib.attrNames config.systemd.network.units)) == "00-blixard-ingress.network";
      "answers have their own table" = lib.hasInfix "From=10.210.0.0/16" config.systemd.network.units."00-blixard-ingress.network".text;
    };

    pin-moved.movedTaps = [ "vm-demo" ];
    pin-moved.module.microvm.interfaces = [ tap (tap // { id = "vm-kept"; mac = "02:00:00:00:00:02"; }) ];
    pin-qemu.module = { imports = [ forced ]; microvm.interfaces = [ tap ]; };
    pin-firecracker.module = { imports = [ forced ]; microvm = { hypervisor = "firecracker"; interfaces = [ tap ]; }; };
    pin-cloud-hypervisor.imports = [ { path = "/srv/var"; image = "var.img"; } ];
    pin-cloud-hypervisor.module.microvm = {
      hypervisor = "cloud-hypervisor";
      interfaces = [ tap ];
      shares = [
        (storeShare // { socket = "/run/store.sock"; })
        { tag = "var"; source = "/srv/var"; mountPoint = "/var"; proto = "virtiofs"; }
      ];
    };

    direct-volume.module.microvm.volumes = [ { image = "var.img"; mountPoint = "/var"; size = 64; direct = true; } ];

    uplinks.module.microvm.interfaces = [
      { type = "macvtap"; id = "vm-a"; mac = "02:00:00:00:00:01"; macvtap = { link = "eth1"; mode = "bridge"; }; }
      { type = "bridge"; id = "vm-b"; mac = "02:00:00:00:00:02"; bridge = "br0"; }
    ];

    hotplug.module.microvm = { hypervisor = "cloud-hypervisor"; mem = 3072; hotplugMem = 1024; hotpluggedMem = 512; };
    hotplug.facts = _: script: {
      "the boot memory is mem or hotplugMem" = lib.hasInfix ",size=3072M" script || lib.hasInfix ",size=1024M" script;
      "hotplugMem comes on top" = lib.hasInfix "hotplug_size=1024M" script;
    };

    profiles.module = {
      imports = map (file: "${modules}/${file}.nix")
        [ "core/microvm" "core/storage" "profiles/container" "profiles/database" "profiles/monitoring" "profiles/webserver" ];
      blixard.vm.hypervisor = "qemu";
      blixard.profiles = {
        database = { backup = true; databases = [ "app" ]; passwordFiles.app = "/run/secrets/app"; };
        webserver = { tls = true; hostName = "example.org"; };
      };
      security.acme = { acceptTerms = true; defaults.email = "admin@example.org"; };
    };
    profiles.facts = config: _: {
      "the certificates are on a volume" = lib.hasPrefix "/var/www/" config.fileSystems."/var/lib/acme".device or "";
      "Grafana has no known password" = lib.hasPrefix "$__file{/var/" config.services.grafana.settings.security.admin_password;
      "the database gets its password" = lib.hasInfix "/run/secrets/app" config.systemd.services.postgresql-passwords.script or "";
      "an empty web server gets a page" = lib.hasInfix "/var/www/html/index.html" config.systemd.services.nginx-first-page.script or "";
    };
  };

  inspection = { config, options, pkgs, ... }:
    let
      inherit (import ./inspect.nix { inherit config options pkgs; }) script problems;
      untrue = lib.attrNames (lib.filterAttrs (_: holds: ! holds) ((cases.${name}.facts or (_: _: { })) config script));
    in
    {
      microvm.declaredRunner = config.microvm.runner.${config.microvm.hypervisor} // {
        inspection = { inherit script; problems = problems ++ map (fact: "untrue: ${fact}") untrue; };
      };
    };

  guest = import "${nixpkgs}/nixos/lib/eval-config.nix" {
    system = "x86_64-linux";
    modules = [ "${microvm}/nixos-modules/microvm" { system.stateVersion = "25.11"; } cases.${name}.module ] ++ lib.optional (! isPin) inspection;
  };
  isPin = lib.hasPrefix "pin-" name;
  vm = import "${modules}/guest.nix" {
    inherit name imports;
    configuration = guest;
    movedTaps = cases.${name}.movedTaps or [ ];
    ingress = cases.${name}.ingress or null;
  };
  imports = cases.${name}.imports or [ ];
in
{ inherit (vm) config; inherit imports; } // (if isPin then { derivation = vm.runner.drvPath; } else vm.runner.inspection)
