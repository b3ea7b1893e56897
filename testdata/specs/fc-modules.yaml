# Modules of every kind, a script at boot, and hostile text in it.
name: fc-modules
hypervisor: firecracker
restart_policy: on-failure
nixos:
  kernel:
    params: ["a=${b}", 'x=\\y']
  modules:
    - inline: |
        { pkgs, ... }:
        {
          environment.systemPackages = [ pkgs.hello ];
        }
    - file: ../modules/motd.nix
    - inline: '{ users.users.guest = { isNormalUser = true; extraGroups = [ "wheel" ]; }; }'
  init: |2
      echo "it's ${HOME}" > '/run/a b'
    echo ''${x}'' "${builtins.readFile ./x}"	$$ \n é
