# Returns how a NixOS host configures its links. The argument is its config. NixOS has two sets of options for that, and
# both become rules of one form: see linkRule in nixflake/eval/host_network.go.
config:
let
  inherit (builtins) any attrNames attrValues concatMap elem filter isString mapAttrs split;
  mapToList = f: set: map (name: f name set.${name}) (attrNames set);
  # Most settings of systemd are a list, or a string with spaces.
  words = value: filter (word: isString word && word != "") (split "[[:space:]]+" (toString value));
  isOnForIPv4 = value: any (word: elem word [ "1" "yes" "true" "on" "ipv4" "both" ]) (words value);

  networking = config.networking or { };
  prefixOf = entry: "${entry.address}/${toString entry.prefixLength}";
  bridgeRule = name: bridge: { names = bridge.interfaces or [ ]; bridge = name; };
  interfaceRule = name: interface: {
    names = [ name ];
    addresses = map prefixOf interface.ipv4.addresses or [ ] ++ map prefixOf interface.ipv6.addresses or [ ];
    routes = map prefixOf interface.ipv4.routes or [ ];
    hasRouter = interface.useDHCP or null == true || networking.defaultGateway.interface or null == name;
  };

  networkd = if config.systemd.network.enable or false then config.systemd.network else { };
  enabled = set: filter (unit: unit.enable or true) (attrValues set);
  networkRule = network:
    let
      settings = network.networkConfig or { };
      # Until 2024, each element had its settings in routeConfig or addressConfig.
      routes = map (route: route.routeConfig or route) network.routes or [ ];
      addresses = map (address: address.addressConfig or address) network.addresses or [ ];
      isDefaultRoute = route: route ? Gateway && route.Destination or "0.0.0.0/0" == "0.0.0.0/0";
    in
    {
      names = words network.matchConfig.Name or "";
      match = mapAttrs (_: words) (removeAttrs network.matchConfig or { } [ "Name" ]);
      bridge = toString (words [ settings.Bridge or "" network.bridge or [ ] ]);
      addresses = words [ settings.Address or "" network.address or [ ] (map (address: address.Address or "") addresses) ];
      routes = concatMap (route: words route.Destination or "") routes;
      hasRouter = isOnForIPv4 [ settings.DHCP or "" network.DHCP or "" ] || any isDefaultRoute routes
        || words [ settings.Gateway or "" network.gateway or [ ] ] != [ ];
      masquerades = isOnForIPv4 settings.IPMasquerade or "";
    };

  nat = if networking.nat.enable or false then networking.nat else { };
  namesOfKind = kind: map (netdev: netdev.netdevConfig.Name or "")
    (filter (netdev: netdev.netdevConfig.Kind or "" == kind) (enabled networkd.netdevs or { }));
in
{
  # With useNetworkd, NixOS turns these into networks.
  scripted =
    if networking.useNetworkd or false then [ ]
    else mapToList bridgeRule networking.bridges or { } ++ mapToList interfaceRule networking.interfaces or { };
  networkd = map networkRule (enabled networkd.networks or { });
  bridges = attrNames networking.bridges or { } ++ namesOfKind "bridge";
  dummies = namesOfKind "dummy";
  natInterfaces = nat.internalInterfaces or [ ];
  natRanges = nat.internalIPs or [ ];
}
