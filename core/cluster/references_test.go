package cluster

// references has the strings in the commands of operators and editors, for TestEachReferenceToAProjectIsDenied.
// Each line has a class, and then fields. The class of a message stands for all that it contains.
const references = `
# These can refer to something of a project.
vm        DeleteVMOp.name UpdateVMOp.name RollbackVMOp.name CreateSnapshotOp.vm PatchTagsOp.name
volume    VolumeMount.volume GrowVolumeOp.name DeleteVolumeOp.name SetCopyCountOp.name SetVolumeBackupOp.name
volume    RecoverVolumeOp.name VerifyVolumeOp.name RepairVolumeOp.name
secret    SecretMount.secret PutSecretOp.name DeleteSecretOp.name
network   Interface.network
snapshot  DeleteSnapshotOp.name RestoreSnapshotOp.name CloneSnapshotOp.name
service   VMSpec.service Container.service
dns       Interface.aliases Container.name
new       CreateVMOp.name CreateVMOp.name_prefix CloneSnapshotOp.vm CreateVolumeOp.name
lock      SessionOp.lock
upload    ImageRef.digest
digest    TagImageOp.digest AddContainerOp.digest
image     TagImageOp.name DeleteImageOp.name ContainerConfig.references

# Only admins set these.
admin     VMSpec.process VMSpec.nixos VMSpec.flake VMSpec.shares VMSpec.devices Container.shares
admin     VMSpec.domains Container.domains

# These are only valid with a field for admins, or have only a call for admins.
open      CreateVMOp.take_over Interface.tap SetKernelOp.kernel
open      CreateVMOp.reuse_originals UpdateVMOp.reuse_originals RollbackVMOp.reuse_originals

# Operators decide whether and where each VM runs, and may order its backup.
open      PowerOp.name PowerOp.container PauseOp.name MigrateVMOp.name CancelMigrationOp.name RequestBackupsOp.vms RequestBackupsOp.volumes

# Hosts and container images are shared. To wait for a VM does not affect it.
open      CordonOp.name DrainOp.name MigrateVMOp.to CreateVolumeOp.host CreateVolumeOp.beside RecoverVolumeOp.from RepairVolumeOp.from
open      VMSpec.require VMSpec.cpu_model VMSpec.kernel_version ContainerImage.reference Dependency.name

# A stopped VM keeps its addresses, ports are reserved at each address, and only admins probe the address of another VM.
open      Interface.address Interface.mac PortForward.address TCPProbe.host HTTPProbe.host

# These mean something only within the resource that the command names.
open      DeleteVMOp.uid UpdateVMOp.uid DeleteVolumeOp.uid UpdateVMOp.fields UpdateVMOp.detach_paths PowerOp.new_disks CreateSnapshotOp.name
open      CreateVMOp.stopped_containers UpdateVMOp.stopped_containers VMSpec.backup VMSpec.backup_exclude VolumeSpec.backup SetVolumeBackupOp.backup
open      VMSpec.scratch_volumes
open      Container.network_of Container.pid_of Container.ipc_of Container.volumes_from Container.labels Container.annotations
open      Container.program BootImage.program BootImage.cmdline Disk.name MountedFiles.mount_point HTTPProbe.path CommandProbe.argv
open      ContainerImage.entrypoint ContainerImage.args ContainerImage.env ContainerImage.working_dir ContainerImage.user
open      ContainerImage.guest ContainerImage.volumes ContainerImage.stop_signal
open      VolumeMount.disk VolumeMount.mount_point VolumeMount.subpath SecretMount.path SecretMount.variable SecretMount.mode
open      ContainerConfig.manifest_digest ContainerConfig.architecture ContainerConfig.entrypoint ContainerConfig.command ContainerConfig.env
open      ContainerConfig.unverified_references ContainerConfig.deployed_references
open      ContainerConfig.working_dir ContainerConfig.user ContainerConfig.stop_signal ContainerConfig.volumes ContainerConfig.exposed_ports
`
