# Returns the flake.nix and the flake.lock of a tree as data, and fetches no input.
{ dir, ... }@tree:
let
  inherit (builtins) all attrNames attrValues functionArgs isFunction isList isString mapAttrs match parseFlakeRef pathExists;
  file = name: "${builtins.fetchTree (removeAttrs tree [ "dir" ])}/${dir}/${name}";

  flake = import (file "flake.nix");
  lock = if pathExists (file "flake.lock") then builtins.fromJSON (builtins.readFile (file "flake.lock")) else { };

  # An argument of the outputs is an input, too.
  arguments = if isFunction flake.outputs or null then functionArgs flake.outputs else { };
  inputs = removeAttrs (mapAttrs (_: _: { }) arguments // flake.inputs or { }) [ "self" ];

  # An entry of the lock is the key of a node, or a list for an input that follows another one.
  # inputs.go describes the results.
  compare = name: input:
    let
      entry = lock.nodes.${lock.root or "root"}.inputs.${name} or null;
      node = lock.nodes.${entry};
      nested = input.inputs or { };

      isAbsolute = isString input.url or null && match "(github|gitlab|sourcehut):.*|[a-z+]+:/.*" input.url != null;
      hasOnlyURL = removeAttrs input [ "url" "flake" "inputs" ] == { };
      hasOnlyFollows = all (inner: attrNames inner == [ "follows" ]) (attrValues nested);
      keepsFollows = all (inner: isList node.inputs.${inner} == nested ? ${inner}) (attrNames node.inputs or { });
    in
    if entry == null then "missing"
    else if input ? follows then "same"
    else if isList entry then "missing"
    else if ! (isAbsolute && hasOnlyURL) then "unknown"
    # Nix parses the URL of a source that is not a flake by other rules.
    else if parseFlakeRef input.url != node.original or null then (if input.flake or true then "changed" else "unknown")
    else if hasOnlyFollows && keepsFollows then "same"
    else "unknown";
in
if ! pathExists (file "flake.nix") then { hasFlake = false; } else {
  hasFlake = true;
  nixConfig = attrNames flake.nixConfig or { };
  inherit lock;
  entries = attrValues (mapAttrs compare inputs);
}
