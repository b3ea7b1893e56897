# Returns why a host of Blixard can't run a guest, as a list of sentences. The argument is
# config.microvm. docs/spec/nixos-existing.md lists these cases.
microvm:
let
  inherit (builtins) any attrValues concatLists concatMap elem filter hasContext isString length match storeDir;
  when = condition: reason: if condition then [ reason ] else [ ];
  matches = pattern: text: match pattern text != null;

  inherit (microvm) hypervisor vcpu;
  shares = microvm.shares or [ ];
  paths = map (v: v.image) microvm.volumes or [ ] ++ map (s: s.source) shares;
  disks = length microvm.volumes or [ ] + (if microvm.storeOnDisk or false then 1 else 0);
  update = "run 'nix flake update microvm'";
  machine = microvm.firecracker.extraConfig.machine-config or { };
  uncounted = {
    qemu = any (arg: elem arg [ "-m" "--m" "-smp" "--smp" ]) microvm.qemu.extraArgs or [ ];
    cloud-hypervisor = any (matches "--memory.*") microvm.cloud-hypervisor.extraArgs or [ ];
    firecracker = machine ? mem_size_mib || machine ? vcpu_count;
  };
in
# Blixard's modules read storeOnDisk, so the other checks could fail with such a version.
if microvm ? bootDisk && ! microvm ? storeOnDisk then [ "its microvm.nix is from before June 2023: ${update}" ]
else concatLists [
  (when microvm.graphics.enable or false
    "microvm.graphics.enable is set, and a host has no display")
  (when microvm.registerWithMachined or false
    "microvm.registerWithMachined is set, and Blixard does not register VMs with systemd-machined: remove the option")
  (when (microvm.user or null != null)
    "microvm.user is set, and the hypervisor already runs as the user microvm: remove the option")
  (when uncounted.${hypervisor} or false
    "the extra settings of microvm.${hypervisor} change the memory or the vCPUs, which the cluster counts: use microvm.mem and microvm.vcpu")
  (when (hypervisor == "qemu" && microvm.mem or 0 == 2048 && microvm.qemu.machine or "microvm" == "microvm")
    "microvm.mem is 2048, at which QEMU's microvm machine hangs: use 2047 or 2049")
  # Such a runner uses firectl, so the host can't change the cache of its drives. microvm.vsock came a week after the end of that.
  (when (hypervisor == "firecracker" && microvm ? bootDisk && ! microvm ? vsock)
    "its microvm.nix is from before 18 October 2023, and Firecracker would ignore the guest's flushes: ${update}")
  (when (hypervisor == "firecracker" && vcpu > 32)
    "microvm.vcpu is ${toString vcpu}, and Firecracker supports at most 32")
  (when (hypervisor == "firecracker" && vcpu > 1 && vcpu / 2 * 2 != vcpu && machine.smt or true)
    ("microvm.vcpu is ${toString vcpu}, and Firecracker with SMT requires 1 or an even number"
      + (if microvm ? firecracker.extraConfig then "" else ": microvm.nix can turn SMT off since December 2025, so ${update}")))
  (when (disks > 26)
    "the VM has ${toString disks} disks with those of Blixard, and microvm.nix has drive letters for 26")
  (concatMap
    (path: when (matches "([^/].*/)?\\.\\.(/.*)?" path)
      "the relative path ${path} may leave the VM's directory: use an absolute path")
    paths)
  (concatMap
    (path: when (matches "${storeDir}/+[^/].*" path && ! hasContext path)
      "${path} is not a dependency of the VM, so hosts would lack it: write \"\${./PATH}\" in place of toString ./PATH")
    (paths ++ filter isString (attrValues microvm.credentialFiles or { })))
]
