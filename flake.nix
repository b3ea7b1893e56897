{
  description = "Blixard: one machine out of many, for microVMs";

  inputs = {
    nixpkgs.url = "github:NixOS/nixpkgs/nixos-unstable";
    # Only the checks use the others.
    flake-parts.url = "github:hercules-ci/flake-parts";
    flake-parts.inputs.nixpkgs-lib.follows = "nixpkgs";
    microvm.url = "github:microvm-nix/microvm.nix";
    microvm.inputs.nixpkgs.follows = "nixpkgs";
    microvm.inputs.spectrum.follows = "nixpkgs"; # needed only for graphics
  };

  outputs = { self, nixpkgs, flake-parts, microvm }:
    let
      inherit (nixpkgs) lib;
      systems = [ "x86_64-linux" "aarch64-linux" ];
      each = f: lib.genAttrs systems (system: f nixpkgs.legacyPackages.${system});

      # The modules are a flake of their own, which needs nothing of this one.
      modules = (import ./nixflake/modules/flake.nix).outputs { };

      commit = self.shortRev or self.dirtyShortRev or "";

      blixard = { buildGoLatestModule, callPackage, stdenv }: buildGoLatestModule rec {
        pname = "blixard";
        version = lib.fileContents ./cmd/blixard/version/VERSION;
        src = self;
        # Changes with go.sum (go mod vendor -o DIR && nix hash path DIR); nix prints
        # the right one when it is stale.
        vendorHash = "sha256-CQv5ijGlg6yosKrjAOdGmIPNxgt0sYux6EQbsHXAwG0=";
        subPackages = [ "cmd/blixard" "cmd/blixard-shim" "cmd/blixard-disk" "cmd/blixard-sim" ]
          ++ lib.optional stdenv.hostPlatform.isx86_64 "cmd/blixard-guest";
        # Unlike preBuild, this hook does not run for the download of the modules.
        postConfigure = "cp -r ${callPackage ./web/page.nix { src = self; }} rpc/client/web/page/dist";
        env.CGO_ENABLED = 0;
        ldflags = [ "-s" "-w" "-X github.com/blixard/blixard/cmd/blixard/version.linkedCommit=${commit}" ];
        # The tests need programs that the sandbox of a build lacks. scripts/test runs them.
        doCheck = false;
        doInstallCheck = true;
        installCheckPhase = "$out/bin/blixard version | grep -F ${version}";
        postInstall = ''
          install -D -m 644 -t $out/lib/systemd/system cmd/blixard/packaging/systemd/*
          substituteInPlace $out/lib/systemd/system/* --replace-fail "=blixard " "=$out/bin/blixard "
          find docs -type f ! -path 'docs/tools/*' ! -name '*.go' ! -name 'go.*' -exec install -D -m 644 {} $out/share/doc/blixard/{} ';'
        '';
        meta = {
          description = "One machine out of many, for microVMs";
          homepage = "https://github.com/blixard/blixard";
          mainProgram = "blixard";
          platforms = systems;
        };
      };
    in
    {
      packages = each (pkgs: { default = pkgs.callPackage blixard { }; });

      overlays.default = final: _: { blixard = final.callPackage blixard { }; };

      # Everything that scripts/test and scripts/demo need.
      devShells = each (pkgs: {
        default = pkgs.mkShell {
          packages = [ pkgs.go_latest pkgs.nodejs_26 pkgs.just pkgs.qemu pkgs.e2fsprogs pkgs.dpkg pkgs.redis pkgs.shellcheck pkgs.nix ];
        };
      });

      # For people's own flakes, with or without our daemon: docs/spec/modules.md.
      inherit (modules) flakeModule flakeModules;
      nixosModules = modules.nixosModules // {
        blixard = { pkgs, lib, ... }: {
          imports = [ modules.nixosModules.blixard ];
          services.blixard.package = lib.mkDefault self.packages.${pkgs.stdenv.hostPlatform.system}.default;
        };
      };

      templates = {
        default = self.templates.vm;
        vm = {
          path = ./nixflake/templates/vm;
          description = "A microVM with a web server";
        };
        host = {
          path = ./nixflake/templates/host;
          description = "A NixOS host of a blixard cluster";
        };
      };

      checks = each (pkgs:
        let
          inherit (pkgs.stdenv.hostPlatform) system;
          inputs = { inherit nixpkgs flake-parts microvm; blixard = self; self = template // { inherit inputs; outPath = ./nixflake/templates/vm; }; };
          template = (import ./nixflake/templates/vm/flake.nix).outputs inputs;
        in
        {
          package = self.packages.${system}.default;
          template = template.packages.${system}.web;
        } // lib.optionalAttrs pkgs.stdenv.hostPlatform.isx86_64 { # the agent exists only there
          two-hosts = pkgs.testers.runNixOSTest (import ./nixflake/checks/two-hosts.nix { inherit self nixpkgs microvm; });
        });
    };
}
