# The smallest flake with a microVM in it: no inputs, no nixpkgs. Its package has
# the shape of a microvm.nix runner for QEMU and does what one does, with programs
# of the machine that it is built on. Whoever wants it to boot puts a file beside
# this one, called here, which says where they are: see scripts/microvm-run.
#
# A file project.nix adds outputs. It is a function of `guest`, which returns a stand-in for
# a NixOS system with microvm.nix. The argument `lines` continues the file "here" for one guest,
# and `addresses` are those of its configuration, which the booted guest doesn't read.
# The runner has each share with a tag. The test guest mounts the virtiofs shares and the volumes
# that have a mountPoint; its kernel has no 9p.
{
  outputs = _:
    let
      inherit (builtins) filter foldl' head;
      build = attributes: derivation ({ system = "x86_64-linux"; builder = "/bin/sh"; } // attributes);
      runner = attributes: build ({
        name = "runner";
        args = [ ./build.sh ];
        here = if builtins.pathExists ./here then ./here else "/dev/null";
        scripts = ./scripts;
      } // attributes);
      package = name: build { inherit name; args = [ "-c" "echo >$out" ]; };
      # A runner that boots nothing can't join a network. Blixard adds none to a guest with an interface of its own.
      bootsNothing = builtins.pathExists ./here && builtins.match ".*boots=no.*" (builtins.readFile ./here) != null;
      interfaces = if bootsNothing then [{ type = "user"; id = "own"; mac = "02:00:00:00:00:01"; }] else [ ];
      guest = { packages ? [ ], microvm ? { }, boot ? "", lines ? "", switchProgram ? null, addresses ? [ ] }@arguments: {
        config.systemd.network = { enable = true; networks.own.address = addresses; };
        config.blixard = { inherit switchProgram; };
        config.microvm = { hypervisor = "qemu"; vcpu = 1; mem = 192; inherit interfaces; } // microvm // {
          declaredRunner = runner {
            inherit boot lines;
            packages = map package packages;
            settings = builtins.toJSON microvm;
            preStart = microvm.preStart or "";
            volumes = map (v: "${v.image}:${toString v.size}:${v.fsType}") (filter (v: v ? fsType && v.autoCreate or true) microvm.volumes or [ ]);
            mounted = map (v: "${v.image}:${v.mountPoint}") (filter (v: v.mountPoint or null != null) microvm.volumes or [ ]);
            shares = map (s: "${s.tag}:${s.proto or "9p"}:${s.source}:${s.mountPoint or ""}") (filter (s: s ? tag) microvm.shares or [ ]);
          };
        };
        # Of Blixard's modules, only the imports and the moved taps have an effect: see nixflake/modules/guest.nix.
        # A function is the module with which activation.nix asks for the runner without its system.
        extendModules = { modules }:
          if builtins.isFunction (head modules) then guest { inherit microvm; }
          else if head modules ? options.microvm.interfaces then
            guest (arguments // { microvm = microvm // { interfaces = (head modules).options.microvm.interfaces.apply microvm.interfaces or interfaces; }; })
          else guest (arguments // { microvm = foldl' applyImport microvm (head modules).blixard.imports or [ ]; });
      };
      applyImport = microvm: { path, image, mountPoint, isShare, inner ? [ ], ... }: microvm // (
        if isShare then {
          shares = filter (s: ! builtins.elem s.source ([ path ] ++ map (share: share.path) inner)) microvm.shares;
          volumes = microvm.volumes or [ ] ++ [ { inherit image mountPoint; size = 0; autoCreate = false; } ];
        }
        else { volumes = map (v: if v.image == path then v // { inherit image; autoCreate = false; } else v) microvm.volumes; }
      );
    in
    { packages.x86_64-linux.runner = runner { }; }
    // (if builtins.pathExists ./project.nix then import ./project.nix guest else { });
}
