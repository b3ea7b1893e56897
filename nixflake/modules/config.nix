# Returns a nixflake.Config. The argument is config.microvm, which lacks some options if microvm.nix is old.
{ microvm, mountPoints, imported }:
let
  inherit (builtins) any attrValues concatMap elem filter foldl' isString match;
  inherit (import ./mounts.nix) clean isAbsolute isInStore isOnHost mountsOf;
  matches = pattern: text: match pattern text != null;

  inherit (microvm) hypervisor;
  interfaces = microvm.interfaces or [ ];
  devices = microvm.devices or [ ];
  mounts = mountsOf microvm mountPoints;
  # A credential that is not a string is a path, which Nix copies to the store.
  credentials = filter isString (attrValues microvm.credentialFiles or { });

  # Until April 2025, balloonMem was memory in addition to mem. Later versions fail if it is read.
  balloon = if microvm ? balloon then 0 else microvm.balloonMem or 0;
  hotplug = microvm.hotplugMem or 0;
  # Under cloud-hypervisor, the runner also adds balloonMem to the boot memory. Until October 2026 it booted with
  # hotplugMem instead of mem. No option shows that change, so the larger one counts.
  largerMem = if hotplug > microvm.mem then hotplug else microvm.mem;
  memory =
    if hypervisor == "firecracker" then microvm.mem
    else if hypervisor != "cloud-hypervisor" then microvm.mem + balloon + hotplug
    else if hotplug > 0 then largerMem + hotplug
    else microvm.mem + 2 * balloon;

  # The flake's own images in the VM's directory. Each host generates the first two.
  added = [ ".agent.img" ".host-key.img" ] ++ map (mount: mount.image) imported;
  images = filter (v: ! isAbsolute v.image && ! elem v.image added) microvm.volumes or [ ];
  isWritable = v: ! v.readOnly or false;
  isCopyable = v: v.autoCreate or true && isWritable v && v.imageType or "raw" == "raw";

  # The settings that may give the guest other disks.
  volumeImages = map (v: v.image) microvm.volumes or [ ];
  isOtherDrive = drive: ! drive.is_read_only or false && ! elem drive.path_on_host volumeImages;
  extraStorage = {
    qemu = filter (matches "--?(drive|blockdev|hd[a-d]|pflash|fsdev|virtfs|object|readconfig)") microvm.qemu.extraArgs or [ ];
    cloud-hypervisor = filter (matches "--(disk|fs|pmem|device).*") microvm.cloud-hypervisor.extraArgs or [ ];
    firecracker = map (drive: drive.path_on_host) (filter isOtherDrive microvm.firecracker.extraConfig.drives or [ ]);
  }.${hypervisor} or [ ] ++ (if microvm.extraArgsScript or null != null then [ "extraArgsScript" ] else [ ]);

  writesFiles = imported != [ ] || any isWritable images || any (mount: ! mount.read_only) mounts;
in
{
  inherit hypervisor mounts imported;
  vcpus = microvm.vcpu;
  memory_mib = memory;
  shares_store = ! microvm.storeOnDisk or true;
  disk_mib = foldl' (sum: v: if v.autoCreate or true then sum + v.size else sum) 0 images;
  stateless = ! writesFiles && devices == [ ] && extraStorage == [ ];
  volumes = map (v: { inherit (v) image; size_mib = v.size; }) (filter isCopyable images);
  other_storage = map (v: v.image) (filter (v: ! isCopyable v) images) ++ map (d: d.path) devices
    ++ filter (path: ! isInStore path) extraStorage ++ filter (path: ! isAbsolute path) credentials;
  host_credentials = map clean (filter isOnHost credentials);
  has_interfaces = interfaces != [ ];
  host_interfaces = map (i: i.id) (filter (i: elem i.type [ "tap" "macvtap" ]) interfaces);
  host_links = concatMap (i: { macvtap = [ i.macvtap.link ]; bridge = [ i.bridge ]; }.${i.type} or [ ]) interfaces;
  needs_bridge_helper = any (i: i.type == "bridge") interfaces;
  # The other hypervisors implement vsock themselves, so their addresses need not be unique.
  vsock_cid = if hypervisor == "qemu" then microvm.vsock.cid or null else null;
  pci_devices = map (d: d.path) (filter (d: d.bus == "pci") devices);
  ports = map (p: { address = p.host.address; host = p.host.port; guest = p.guest.port; udp = p.proto == "udp"; })
    (filter (p: p.from == "host") microvm.forwardPorts or [ ]);
}
