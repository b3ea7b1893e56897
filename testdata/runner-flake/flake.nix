# The smallest flake with a microVM in it: no inputs, no nixpkgs. Its package has
# the shape of a microvm.nix runner for QEMU and does what one does, with programs
# of the machine that it is built on. Whoever wants it to boot puts a file beside
# this one, called here, which says where they are: see scripts/microvm-run.
#
# A file project.nix adds outputs. It is a function of `guest`, which returns a stand-in for
# a NixOS system with microvm.nix.
{
  outputs = _:
    let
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
      guest = { packages ? [ ], microvm ? { }, boot ? "" }: {
        config.microvm = { hypervisor = "qemu"; vcpu = 1; mem = 192; inherit interfaces; } // microvm // {
          declaredRunner = runner {
            inherit boot;
            packages = map package packages;
            settings = builtins.toJSON microvm;
            volumes = map (v: "${v.image}:${toString v.size}:${v.fsType}") (builtins.filter (v: v ? fsType) microvm.volumes or [ ]);
          };
        };
      };
    in
    { packages.x86_64-linux.packed = runner { }; }
    // (if builtins.pathExists ./project.nix then import ./project.nix guest else { });
}
