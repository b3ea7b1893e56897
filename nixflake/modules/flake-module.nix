# A flake-parts module: VMs under `blixard.vms` become nixosConfigurations and
# packages. It needs no Blixard daemon:
#
#   imports = [ inputs.blixard.flakeModules.default ];
#   blixard.vms.web = {
#     memory = 1024;
#     networks = [ { tap.bridge = "br0"; } ];
#     modules = [ inputs.blixard.nixosModules.webserver ];
#   };
#
# and `nix run .#web` starts it.
{ config, lib, inputs, ... }:
let
  inherit (lib) mkOption types literalExpression;
  cfg = config.blixard;

  deployOptions = import ./core/deploy-options.nix { inherit lib; };

  vm = types.submodule {
    options = import ./core/options.nix { inherit lib; } // deployOptions // {
      system = mkOption {
        type = types.str;
        default = if config.systems == [ ] then "x86_64-linux" else builtins.head config.systems;
        defaultText = literalExpression "the first of systems";
        example = "aarch64-linux";
        description = ''
          Platform of `nixosConfigurations.<name>`. `packages` has the VM for
          every platform of the flake.
        '';
      };
      modules = mkOption {
        type = types.listOf types.deferredModule;
        default = [ ];
        example = literalExpression "[ ./web.nix inputs.blixard.nixosModules.webserver ]";
        description = "NixOS modules of the guest.";
      };
      nixosModules = mkOption {
        type = types.listOf types.deferredModule;
        default = [ ];
        description = "Another name of `modules`.";
      };
      specialArgs = mkOption {
        type = types.lazyAttrsOf types.raw;
        default = { };
        description = "Arguments of the guest's modules, besides `blixard.specialArgs`.";
      };
    };
  };

  ownModules = [ ./core/microvm.nix ./core/networking.nix ./core/storage.nix ];

  systemOf = system: name: v: cfg.nixpkgs.lib.nixosSystem {
    specialArgs = { inherit inputs; } // cfg.specialArgs // v.specialArgs;
    modules = [ cfg.microvm.nixosModules.microvm ] ++ ownModules ++ [
      {
        _file = "blixard.vms.${name}";
        nixpkgs.hostPlatform = lib.mkDefault system;
        networking.hostName = lib.mkDefault name;
        blixard.vm = removeAttrs v ([ "system" "modules" "nixosModules" "specialArgs" ] ++ builtins.attrNames deployOptions);
      }
    ] ++ lib.optional v.accounted ./core/host-key.nix ++ cfg.modules ++ v.modules ++ v.nixosModules;
  };

  # After a failed evaluation, Blixard compares these two to find out whether its own modules are the cause.
  emptyGuests = system:
    let
      guestWith = modules: cfg.nixpkgs.lib.nixosSystem {
        modules = [ cfg.microvm.nixosModules.microvm { nixpkgs.hostPlatform = system; } ] ++ modules;
      };
    in
    {
      plain = guestWith [ ];
      withModules = guestWith (ownModules ++ [ ./core/host-key.nix ]);
    };

  build = system: name: v: systemOf system name v // { blixardEmptyGuests = emptyGuests system; };

  buildFor = system: name: v:
    if system == v.system then config.flake.nixosConfigurations.${name} else build system name v;
in
{
  _class = "flake";

  options.blixard = {
    vms = mkOption {
      type = types.attrsOf vm;
      default = { };
      description = "Virtual machines. Each becomes `nixosConfigurations.<name>` and `packages.<system>.<name>`.";
    };
    networks = mkOption {
      type = types.attrsOf (types.submodule { options = import ./core/network-options.nix { inherit lib; }; });
      default = { };
      example = literalExpression ''{ inner.cidr = "10.9.0.0/24"; }'';
      description = "Networks of the cluster that `blixard deploy` creates, by their names.";
    };
    project = mkOption {
      type = types.nullOr types.str;
      default = null;
      example = "shop";
      description = "The name under which `blixard deploy` creates the VMs. `--prune` requires one.";
    };
    modules = mkOption {
      type = types.listOf types.deferredModule;
      default = [ ];
      description = "NixOS modules of all guests.";
    };
    specialArgs = mkOption {
      type = types.lazyAttrsOf types.raw;
      default = { };
      description = "Arguments of the modules of all guests, besides `inputs`.";
    };
    nixpkgs = mkOption {
      type = types.raw;
      default = inputs.nixpkgs or (throw "blixard.vms needs an input named nixpkgs, or blixard.nixpkgs");
      defaultText = literalExpression "inputs.nixpkgs";
      description = "The nixpkgs flake that guests are built with.";
    };
    microvm = mkOption {
      type = types.raw;
      default = inputs.microvm or (throw "blixard.vms needs an input named microvm (github:microvm-nix/microvm.nix), or blixard.microvm");
      defaultText = literalExpression "inputs.microvm";
      description = "The microvm.nix flake.";
    };
  };

  config = {
    flake.nixosConfigurations = lib.mapAttrs (name: v: build v.system name v) cfg.vms;

    # user-flake.nix reads this output.
    flake.blixard = {
      inherit (cfg) networks project;
      vms = lib.mapAttrs
        (name: v: builtins.intersectAttrs deployOptions v // {
          systems = lib.genAttrs config.systems (system: buildFor system name v);
        })
        cfg.vms;
    };

    perSystem = { system, ... }: {
      packages = lib.mapAttrs (name: v: (buildFor system name v).config.microvm.declaredRunner) cfg.vms;
    };
  };
}
