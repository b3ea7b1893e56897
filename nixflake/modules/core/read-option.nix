# Returns the value of an option of NixOS, or the fallback if the guest's nixpkgs lacks the option or has removed it.
# A removed option stays declared and throws when it is read, so neither `or` nor `options ? NAME` detects it.
#
# The modules that Blixard adds to a guest read each option of NixOS through this function, unless they define it
# themselves or microvm.nix reads it too. TestAddedModulesReadFewOptions lists those exceptions.
config: path: fallback:
let
  names = builtins.filter builtins.isString (builtins.split "\\." path);
  found = builtins.foldl' (set: name: set.${name} or (throw "no option ${path}")) config names;
  result = builtins.tryEval found;
in
if result.success then result.value else fallback
