# A store disk has no references, so the closure of its runner may lack the guest's packages. This module adds a list of
# them, for plans and 'blixard vm diff' (nixflake/packages.go).
{ config, lib, pkgs, ... }:
let
  closure = pkgs.closureInfo { rootPaths = [ config.system.build.toplevel ]; };

  # With their hashes, the paths would become dependencies.
  list = pkgs.runCommandLocal "blixard-guest-packages" { } ''
    sed -E 's|.*/[0-9a-z]{32}-|${lib.strings.fixedWidthString 32 "e" ""}-|' ${closure}/store-paths >$out
  '';
in
{
  _class = "nixos";
  key = "blixard-packages"; # a flake may have its own copy of this module

  imports = [ ./runner.nix ];

  blixard.runner.preStart = lib.mkIf config.microvm.storeOnDisk ''
    # This comment makes ${list} a part of the runner.
  '';
}
