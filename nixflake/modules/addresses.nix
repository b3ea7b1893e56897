# Returns the static addresses in the configuration of a NixOS guest, such as 10.0.0.2/24, for all its interfaces.
config:
let
  inherit (builtins) attrValues concatMap filter isList isString;
  readOption = import ./core/read-option.nix config;
  toList = value: if isList value then value else [ value ];

  networks = if readOption "systemd.network.enable" false then attrValues (readOption "systemd.network.networks" { }) else [ ];
  ofNetwork = network: network.address or [ ]
    ++ toList network.networkConfig.Address or [ ]
    ++ map (entry: entry.Address or entry.addressConfig.Address or null) network.addresses or [ ];

  ofInterface = interface:
    map ({ address, prefixLength, ... }: "${address}/${toString prefixLength}") (interface.ipv4.addresses ++ interface.ipv6.addresses);
in
filter isString (concatMap ofNetwork (filter (network: network.enable or true) networks))
++ concatMap ofInterface (attrValues (readOption "networking.interfaces" { }))
