# Lists the options of Blixard's modules. nixosOptionsDoc would need nixpkgs, which the tests don't download.
# The declarations are therefore evaluated with a small lib, whose types only describe themselves.
with builtins;
let
  modules = ../../../nixflake/modules;

  # `below` returns the options inside a value of the type, given the path of that value.
  # `accepts` lists the kinds of values. Unlike the description, the list only grows when the type becomes wider.
  plain = description: { inherit description; accepts = [ description ]; below = _: [ ]; };
  wrapper = words: step: inner: {
    description = "${words} ${inner.description}";
    accepts = map (kind: "${words} ${kind}") inner.accepts;
    below = path: inner.below (path ++ step);
  };
  union = a: b: wrapper "${a.description} or" [ ] b // { accepts = a.accepts ++ b.accepts; };
  integer = description: plain description // { accepts = [ "integer" ]; };
  withOptions = description: options: { inherit description; accepts = [ "submodule" ]; below = path: list path options; };

  lib = rec {
    mkOption = option: option // { isOption = true; };
    mkEnableOption = what: mkOption { type = types.bool; default = false; description = "Whether to enable ${what}."; };
    mkOptionType = type: plain type.description;
    literalExpression = literal: { inherit literal; };

    types = mapAttrs (_: plain) {
      anything = "anything";
      bool = "boolean";
      deferredModule = "module";
      externalPath = "absolute path outside of the Nix store";
      lines = "string";
      package = "package";
      path = "path";
      port = "port number";
      raw = "anything";
      str = "string";
    } // {
      attrTag = tags: withOptions (concatStringsSep " or " (attrNames tags)) (mapAttrs (_: tag: tag // { isTag = true; }) tags);
      attrsOf = wrapper "attribute set of" [ "<name>" ];
      either = union;
      enum = values: plain (concatStringsSep " or " (map show values)) // { accepts = map show values; };
      ints.between = least: most: integer "integer from ${toString least} to ${toString most}";
      ints.positive = integer "positive integer";
      ints.u32 = integer "unsigned integer";
      lazyAttrsOf = types.attrsOf;
      listOf = wrapper "list of" [ "*" ];
      nullOr = union (plain "null");
      strMatching = _: types.str;
      submodule = module: withOptions "submodule" module.options;
    };
  };

  show = value:
    if isList value then toString ([ "[" ] ++ map show value ++ [ "]" ])
    else if value == { } then "{ }"
    else value.literal or (toJSON value);

  describe = path: option: {
    name = concatStringsSep "." path;
    type = option.type.description;
    inherit (option.type) accepts;
    isRequired = !(option ? default || option ? isTag);
    description = option.description or "";
    default = if option ? default then show (option.defaultText or option.default) else "";
    example = if option ? example then show option.example else "";
  };

  list = path: node:
    if node ? isOption then [ (describe path node) ] ++ node.type.below path
    else concatMap (name: list (path ++ [ name ]) node.${name}) (attrNames node);

  optionsOf = file: (import (modules + "/${file}") { inherit lib; config = { }; pkgs = { }; inputs = { }; }).options;
  flake = (optionsOf "flake-module.nix").blixard;
in
{
  host = list [ ] (optionsOf "host/blixard.nix").services.blixard;
  flake = filter (option: match "vms[.].*" option.name == null) (list [ ] flake);
  vm = map (option: option // { name = replaceStrings [ "<name>." ] [ "" ] option.name; }) (flake.vms.type.below [ ]);
  profiles = concatMap (file: list [ ] (optionsOf "profiles/${file}").blixard.profiles) (attrNames (readDir (modules + "/profiles")));
}
