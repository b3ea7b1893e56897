# Returns the MicrovmActivation of a NixOS system with Blixard's modules, or null.
system:
let
  inherit (builtins) filter hashString match substring toJSON;
  inherit (system) config;
  digest = value: substring 0 32 (hashString "sha256" (toJSON value));

  # The runner of this system without its NixOS. So it covers each option that reaches the host, also those of a later
  # microvm.nix. The expensive parts are taken from the first evaluation.
  withoutNixOS = { lib, ... }: {
    options.system.build.toplevel = lib.mkOption { apply = _: system.pkgs.emptyDirectory; };
    config._module.args.pkgs = lib.mkOverride 0 system.pkgs;
    config.microvm = {
      kernel = lib.mkOverride 0 config.microvm.kernel;
      initrdPath = lib.mkOverride 0 "/initrd";
      kernelParams = lib.mkOverride 0 [ ];
    };
    config.blixard.runner.preStart = lib.mkOverride 0 "";
  };
  machine = (system.extendModules { modules = [ withoutNixOS ]; }).config.microvm.declaredRunner;
in
if config.blixard.switchProgram or null == null then null
else {
  program = config.blixard.switchProgram;
  kernel = digest config.microvm.kernel;
  initrd = digest config.microvm.initrdPath;
  kernel_parameters = digest (filter (parameter: match "(init|regInfo)=.*" parameter == null) config.microvm.kernelParams);
  machine = digest machine;
  # A guest keeps the agent of its boot, so a system that calls a new command of the agent needs a reboot.
  inhibitors = digest (import ./core/read-option.nix config "system.switch.inhibitors" { } // { blixard-agent = [ "restore-secrets" ]; });
}
