# Returns the module that removes some of microvm.interfaces from the runner of a NixOS system. The host attaches an
# interface of the cluster in place of each. A guest may derive its own settings from that option, so the runner boots
# the system that was evaluated with all interfaces.
system: ids:
let
  inherit (builtins) any elem filter;
  inherit (system) config;
  inherit (config) microvm;
  replace = content: { _type = "override"; priority = 0; inherit content; };
  changeValue = apply: { _type = "option"; inherit apply; };

  isKept = interface: interface.type == "user" || ! elem interface.id ids;

  # The guest's own lines in these scripts, such as those for a bridge, would fail without any interface.
  scriptsOf = type:
    if any (interface: interface.type == type && isKept interface) microvm.interfaces then [ ]
    else [ "${type}-up" "${type}-down" ];
  unused = scriptsOf "tap" ++ scriptsOf "macvtap";
in
{
  options.microvm = { interfaces = changeValue (filter isKept); }
    // (if microvm ? binScripts then { binScripts = changeValue (scripts: removeAttrs scripts unused); } else { });
  options.system.build.toplevel = changeValue (_: config.system.build.toplevel);

  config._module.args.pkgs = replace system.pkgs;
  config.microvm = {
    kernel = replace microvm.kernel;
    initrdPath = replace microvm.initrdPath;
    kernelParams = replace microvm.kernelParams;
  } // (if microvm ? binScripts && builtins.length unused == 4 then { binScripts = replace microvm.binScripts; } else { });
}
