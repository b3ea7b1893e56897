# Lists the outputs of Blixard's flake that other flakes use. Only names are evaluated, so the inputs can be empty.
with builtins;
let
  lib.genAttrs = names: value: listToAttrs (map (name: { inherit name; value = value name; }) names);
  self = (import ../../../flake.nix).outputs { inherit self; nixpkgs = { inherit lib; }; flake-parts = { }; microvm = { }; };

  # The number of names that follow the name of an output, such as a system and a package.
  depthOf = output: { flakeModule = 0; packages = 2; }.${output} or 1;

  pathsBelow = depth: path: value:
    if depth == 0 then [ path ]
    else concatMap (name: pathsBelow (depth - 1) "${path}.${name}" value.${name}) (attrNames value);

  forDevelopers = [ "checks" "devShells" ];
in
{
  paths = concatMap (output: pathsBelow (depthOf output) output self.${output}) (attrNames (removeAttrs self forDevelopers));
}
