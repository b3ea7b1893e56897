package main

import (
	"time"

	"github.com/blixard/blixard/cmd/blixard/local"
)

// CLI is the grammar of the command line, for kong.
type CLI struct {
	Globals

	Run    VMRunCmd    `cmd:"" group:"Daily work:" help:"Run a container image in a new VM."`
	Exec   VMExecCmd   `cmd:"" group:"Daily work:" help:"Run a command in a VM."`
	Cp     VMCopyCmd   `cmd:"" group:"Daily work:" help:"Copy files to or from a VM."`
	Ps     PsCmd       `cmd:"" group:"Daily work:" help:"List running VMs."`
	Logs   LogsCmd     `cmd:"" group:"Daily work:" help:"Show the output of a VM."`
	Stop   VMStopCmd   `cmd:"" group:"Daily work:" help:"Shut down VMs. Their files are kept."`
	Start  VMStartCmd  `cmd:"" group:"Daily work:" help:"Start stopped VMs."`
	Rm     RmCmd       `cmd:"" group:"Daily work:" help:"Delete VMs and their files. Volumes are kept."`
	Deploy DeployCmd   `cmd:"" group:"Daily work:" help:"Create and update all NixOS VMs of a flake."`
	Attach VMAttachCmd `cmd:"" hidden:"" help:"Connect to the main program of a VM. Ctrl-P Ctrl-Q disconnects."`

	VM       VMCmd       `cmd:"" name:"vm" group:"Resources:" help:"Manage VMs: create, update, explain, move, console, ..."`
	Node     NodeCmd     `cmd:"" group:"Resources:" help:"Show nodes, and prepare them for maintenance."`
	Events   EventsCmd   `cmd:"" group:"Resources:" help:"Show events of VMs and nodes."`
	Volume   VolumeCmd   `cmd:"" group:"Resources:" help:"Manage volumes: disks that exist independently of any VM."`
	Disk     DiskCmd     `cmd:"" group:"Resources:" help:"Show the disks of VMs, and manage left-behind disks."`
	Snapshot SnapshotCmd `cmd:"" group:"Resources:" help:"Manage VM snapshots (memory and disks)."`
	Image    ImageCmd    `cmd:"" group:"Resources:" help:"Manage container images and other files that VMs boot from."`
	Kernel   KernelCmd   `cmd:"" group:"Resources:" help:"Choose the kernel for VMs with container images."`
	Network  NetworkCmd  `cmd:"" group:"Resources:" help:"Manage networks that VMs attach to."`
	Up       UpCmd       `cmd:"" group:"Clusters:" help:"Run a development cluster on this machine."`
	Serve    ServeCmd    `cmd:"" group:"Clusters:" help:"Run a node of a cluster on this machine."`
	Down     DownCmd     `cmd:"" group:"Clusters:" help:"Stop the cluster that 'blixard run' has started, and its VMs. Their data are kept."`
	Cluster  ClusterCmd  `cmd:"" group:"Clusters:" help:"Create a cluster, and manage its members and settings."`

	Login   LoginCmd   `cmd:"" group:"Access:" help:"Use an invitation to get access to a cluster from this machine."`
	Context ContextCmd `cmd:"" group:"Access:" help:"Choose between the clusters that you have logged in to."`
	User    UserCmd    `cmd:"" group:"Access:" help:"Invite users, and manage their roles."`
	Token   TokenCmd   `cmd:"" group:"Access:" help:"Manage API tokens and open invitations."`
	Auth    AuthCmd    `cmd:"" group:"Access:" help:"Check your rights."`

	Completion CompletionCmd `cmd:"" group:"This program:" help:"Print shell completion code for bash, zsh or fish."`
	Version    VersionCmd    `cmd:"" group:"This program:" help:"Show the version."`

	Modules ModulesCmd `cmd:"" hidden:"" group:"This program:" help:"Write Blixard's NixOS and flake-parts modules to a directory (-o DIR)."`
	Sim     SimCmd     `cmd:"" hidden:"" group:"This program:" help:"Run simulated clusters (executes blixard-sim)."`
}

// outputFormats are the valid values of -o, except for a folderWriter.
var outputFormats = []string{defaultOutput, "wide", "json", "yaml", "name"}

const defaultOutput = "table"

// Globals are the flags of every command.
type Globals struct {
	Server     []string       `env:"BLIXARD_SERVER" placeholder:"ADDRESS" help:"Cluster node: HOST:PORT or unix:///PATH (default: the node of this machine). Repeat to add fallbacks."`
	UseContext string         `name:"context" env:"BLIXARD_CONTEXT" placeholder:"NAME" help:"Context to use (default: the API token in BLIXARD_TOKEN, or the current context)."`
	TLSCert    string         `name:"tls-cert" env:"BLIXARD_TLS_CERT" placeholder:"FILE" help:"Client certificate file (PEM)." predictor:"file"`
	TLSKey     string         `name:"tls-key" env:"BLIXARD_TLS_KEY" placeholder:"FILE" help:"Private key file for --tls-cert (PEM)." predictor:"file"`
	TLSCA      string         `name:"tls-ca" env:"BLIXARD_TLS_CA" placeholder:"FILE" help:"CA certificate file (PEM)." predictor:"file"`
	Output     string         `short:"o" default:"table" help:"Output format: table, wide, json, yaml or name."`
	Timeout    *time.Duration `env:"BLIXARD_TIMEOUT" placeholder:"2m" help:"Maximum time to wait (default 2m, or 1h if Nix builds the VM)."`
	RequestID  string         `name:"request-id" placeholder:"ID" help:"Retry a failed change with the id from its error. The change is made at most once."`
	Wait       bool           `negatable:"" default:"true" help:"Wait until the operation is complete."`
	Yes        bool           `short:"y" help:"Answer yes to all questions."`

	// node is set for a command that makes this machine a node. Such a command ignores contexts.
	node  *NodeFlags
	local local.StartPolicy // whether the command starts the local cluster
}

type EventsCmd struct {
	Follow bool   `short:"f" help:"Show new events as they occur."`
	VM     string `name:"vm" placeholder:"NAME" help:"Only events of this VM." predictor:"vm"`
	Node   string `placeholder:"NAME" help:"Only events of this node and its VMs." predictor:"node"`
	Since  string `placeholder:"TIME" help:"Only events after this revision, or of this last period, such as 1h (default: all that are kept)."`
}

type ClusterCmd struct {
	Init   ClusterInitCmd   `cmd:"" help:"Create a cluster with this node as its first member."`
	Join   ClusterJoinCmd   `cmd:"" help:"Add this node to an existing cluster."`
	Status ClusterStatusCmd `cmd:"" help:"Show cluster members and health."`
	Remove ClusterRemoveCmd `cmd:"" help:"Remove a node from the cluster."`
	CA     ClusterCACmd     `cmd:"" name:"ca" help:"Show or replace the cluster's CA."`
	Pins   ClusterPinsCmd   `cmd:"" help:"Show or change the flake inputs of NixOS VMs."`

	Backup  ClusterBackupCmd  `cmd:"" help:"Back up the cluster state (no disks) to a file."`
	Restore ClusterRestoreCmd `cmd:"" help:"Restore a cluster from a backup after permanent loss of quorum."`
	Off     ClusterOffCmd     `cmd:"" name:"confirm-off" help:"Confirm after a restore that the old machines are off, so that VMs start at once."`
	Rejoin  ClusterRejoinCmd  `cmd:"" help:"Add a surviving node to the restored cluster."`

	Settings ClusterSettingsCmd `cmd:"" help:"Show or change leases and CPU overcommit."`
}

type ClusterBackupCmd struct {
	File  string `arg:"" help:"File to write, or - for standard output."`
	Stale bool   `help:"Read the local copy of the server. Works without a quorum."`
}

type ClusterRestoreCmd struct {
	File     string `arg:"" help:"File written by 'blixard cluster backup'." predictor:"file"`
	HostsOff bool   `help:"Confirm that no VM of the old cluster runs on any machine, so that VMs start without waiting."`
}

type ClusterOffCmd struct{}

type ClusterRejoinCmd struct {
	To string `arg:"" name:"server" help:"Address (HOST:PORT) of any server of the restored cluster."`
}

type ClusterInitCmd struct {
	CA string `name:"ca" placeholder:"FILE" help:"PEM file with the certificate and the key of your own CA (default: a new CA)." predictor:"file"`
	AdvertiseFlag
	NodeFlags
	SettingsFlags
}

type ClusterSettingsCmd struct {
	Show ClusterSettingsShowCmd `cmd:"" default:"withargs" help:"Show the settings, and how soon VMs of a lost host restart elsewhere."`
	Set  ClusterSettingsSetCmd  `cmd:"" help:"Change the settings. VMs keep running."`
}

type ClusterSettingsShowCmd struct{}

type ClusterSettingsSetCmd struct {
	SettingsFlags
}

// SettingsFlags are changes to the settings of a cluster. A nil field leaves its setting unchanged.
type SettingsFlags struct {
	Lease           *time.Duration `placeholder:"15s" help:"How long a host may run VMs without contact to the cluster (default 15s)."`
	Renew           *time.Duration `placeholder:"3s" help:"Interval at which hosts renew their lease (default 3s)."`
	LongLease       *time.Duration `placeholder:"1h" help:"Lease of VMs that stay on their host when it is lost (default 1h)."`
	Overcommit      *float64       `placeholder:"4" help:"vCPUs allowed per physical CPU (default 4)."`
	LayerOvercommit *float64       `placeholder:"10" help:"GiB of writable layers allowed per GiB of disk (default 10)."`
}

type ClusterJoinCmd struct {
	Token string `arg:"" help:"Token from 'blixard node invite', or - for standard input."`
	AdvertiseFlag
	NodeFlags
}

type ClusterStatusCmd struct{}

type ClusterRemoveCmd struct {
	Name  string `arg:"" help:"Name of the node." predictor:"node"`
	Lost  bool   `help:"Remove a node that does not respond and will not return. Data that only it has is lost."`
	Evict bool   `help:"Remove a node as lost even if it responds, for example because it is compromised."`
	Off   bool   `help:"With --lost: confirm that the machine is off, so that VMs without data restart elsewhere at once."`
}

type ClusterPinsCmd struct {
	Show ClusterPinsShowCmd `cmd:"" default:"withargs" help:"Show the flake inputs."`
	Set  ClusterPinsSetCmd  `cmd:"" help:"Change the flake inputs for VMs that are created or updated later."`
}

type ClusterPinsShowCmd struct {
	Stale bool `help:"Read the local copy of the server, which may lag behind."`
}

// ClusterPinsSetCmd changes the given pins. An empty reference restores the default.
type ClusterPinsSetCmd struct {
	File           string  `short:"f" placeholder:"FILE" help:"YAML file with nixpkgs, flake_parts, microvm, modules and lock. Missing keys get their default." predictor:"file"`
	Nixpkgs        *string `placeholder:"FLAKE" help:"Flake reference of nixpkgs (default: its unstable branch)."`
	FlakeParts     *string `placeholder:"FLAKE" help:"Flake reference of flake-parts."`
	Microvm        *string `placeholder:"FLAKE" help:"Flake reference of microvm.nix."`
	BlixardModules *string `placeholder:"FLAKE" help:"Flake reference of Blixard's modules (default: those of the building daemon)."`
	Lock           *string `placeholder:"FILE" help:"flake.lock file for these inputs. If empty, the first build of a VM locks them." predictor:"file"`
}

type NetworkCmd struct {
	Create NetworkCreateCmd `cmd:"" help:"Create a network: a bridge on each host and a pool of addresses."`
	Get    NetworkGetCmd    `cmd:"" help:"Show a network and the addresses of its VMs."`
	List   NetworkListCmd   `cmd:"" aliases:"ls" help:"List networks."`
	Delete NetworkDeleteCmd `cmd:"" aliases:"rm" help:"Delete networks that no VM uses."`
}

type NetworkCreateCmd struct {
	Name    string   `arg:"" help:"Name of the network."`
	CIDR    string   `arg:"" name:"cidr" help:"IPv4 range, such as 10.1.0.0/24."`
	Gateway string   `placeholder:"ADDRESS" help:"Address of the hosts in the network (default: the first)."`
	Bridge  string   `placeholder:"NAME" help:"Name of the bridge on each host. An existing bridge is used unchanged."`
	DNS     []string `name:"dns" placeholder:"ADDRESS" help:"Name server for guests. Repeatable."`
}

type NetworkGetCmd struct {
	Name  string `arg:"" help:"Name of the network." predictor:"network"`
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

type NetworkListCmd struct {
	Stale bool `help:"Read the local copy of the server, which may lag behind."`
}

type NetworkDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of networks." predictor:"network"`
}

type VolumeCmd struct {
	Create VolumeCreateCmd `cmd:"" help:"Create a volume."`
	Get    VolumeGetCmd    `cmd:"" help:"Show a volume and the VMs that use it."`
	List   VolumeListCmd   `cmd:"" aliases:"ls" help:"List volumes, including unknown volumes found on hosts."`
	Grow   VolumeGrowCmd   `cmd:"" help:"Enlarge a volume. A running VM sees the new size at its next start."`
	Delete VolumeDeleteCmd `cmd:"" aliases:"rm" help:"Delete volumes that no VM uses, and their content."`
}

type VolumeCreateCmd struct {
	Name   string `arg:"" help:"Name of the volume."`
	Size   uint64 `required:"" placeholder:"MIB" help:"Size in MiB."`
	Format string `placeholder:"FORMAT" help:"Disk format: raw or qcow2 (default raw)."`
	Host   string `placeholder:"NODE" help:"Host that stores the volume (default: the host of its first VM)." predictor:"node"`
}

type VolumeGetCmd struct {
	Name  string `arg:"" help:"Name of the volume." predictor:"volume"`
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

type VolumeListCmd struct {
	Stale bool `help:"Read the local copy of the server, which may lag behind."`
}

type VolumeGrowCmd struct {
	Name string `arg:"" help:"Name of the volume." predictor:"volume"`
	Size uint64 `required:"" placeholder:"MIB" help:"New size in MiB."`
}

type VolumeDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of volumes." predictor:"volume"`
}

type DiskCmd struct {
	List   DiskListCmd   `cmd:"" aliases:"ls" help:"List the disks that belong to VMs, or left-behind disks."`
	Attach DiskAttachCmd `cmd:"" help:"Turn a left-behind disk into a volume on the same host."`
	Delete DiskDeleteCmd `cmd:"" aliases:"rm" help:"Delete left-behind disks and their content."`
}

type DiskListCmd struct {
	Left bool `help:"List the disks that no VM uses and no user has deleted."`
}

type DiskAttachCmd struct {
	ID     string `arg:"" name:"id" help:"The disk, as 'disk list --left' shows it."`
	Volume string `arg:"" help:"Name of the new volume."`
}

type DiskDeleteCmd struct {
	IDs []string `arg:"" name:"id" help:"The disks, as 'disk list --left' shows them."`
}

type SnapshotCmd struct {
	Create  SnapshotCreateCmd  `cmd:"" help:"Take a snapshot of a VM. The VM is paused during the snapshot."`
	Get     SnapshotGetCmd     `cmd:"" help:"Show a snapshot."`
	List    SnapshotListCmd    `cmd:"" aliases:"ls" help:"List snapshots."`
	Restore SnapshotRestoreCmd `cmd:"" aliases:"revert" help:"Revert a VM to a snapshot. Later changes are lost."`
	Delete  SnapshotDeleteCmd  `cmd:"" aliases:"rm" help:"Delete snapshots."`
}

type SnapshotCreateCmd struct {
	VM   string `arg:"" name:"vm" help:"Name of the VM." predictor:"vm"`
	Name string `arg:"" optional:"" help:"Name of the snapshot (default: the VM's name and the time)."`
}

type SnapshotGetCmd struct {
	Name  string `arg:"" help:"Name of the snapshot." predictor:"snapshot"`
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

type SnapshotListCmd struct {
	VM    string `arg:"" name:"vm" optional:"" help:"Only snapshots of this VM." predictor:"vm"`
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

type SnapshotRestoreCmd struct {
	Name string `arg:"" help:"Name of the snapshot." predictor:"snapshot"`
}

type SnapshotDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of snapshots." predictor:"snapshot"`
}

type VMCloneCmd struct {
	Snapshot string `arg:"" help:"Snapshot to clone." predictor:"snapshot"`
	Name     string `arg:"" help:"Name of the new VM."`
	Memory   bool   `help:"Continue from the saved memory instead of booting."`
}

type VMCmd struct {
	Create   VMCreateCmd   `cmd:"" help:"Create and start a VM."`
	Get      VMGetCmd      `cmd:"" help:"Show a VM."`
	List     VMListCmd     `cmd:"" aliases:"ls" help:"List VMs."`
	Start    VMStartCmd    `cmd:"" help:"Start stopped VMs."`
	Stop     VMStopCmd     `cmd:"" help:"Shut down VMs. A VM that does not shut down is killed after its grace period."`
	Restart  VMRestartCmd  `cmd:"" help:"Restart VMs on their hosts, with their newest spec."`
	Pause    VMPauseCmd    `cmd:"" help:"Pause VMs."`
	Resume   VMResumeCmd   `cmd:"" help:"Resume paused VMs."`
	Resize   VMResizeCmd   `cmd:"" help:"Change a VM's memory or CPUs."`
	Migrate  VMMigrateCmd  `cmd:"" aliases:"move" help:"Move VMs to another host."`
	Update   VMUpdateCmd   `cmd:"" help:"Change a VM's spec. The change takes effect at the next start."`
	Rollback VMRollbackCmd `cmd:"" help:"Return a VM to an earlier spec."`
	Build    VMBuildCmd    `cmd:"" help:"Wait for the Nix build of VMs, or rebuild them."`
	History  VMHistoryCmd  `cmd:"" help:"Show earlier specs of a VM."`
	Diff     VMDiffCmd     `cmd:"" help:"Compare the specs and packages of two generations of a VM."`
	Key      VMKeyCmd      `cmd:"" help:"Show the public SSH host key and the age recipient of a NixOS VM."`
	Clone    VMCloneCmd    `cmd:"" help:"Create a VM from a snapshot."`
	Delete   VMDeleteCmd   `cmd:"" aliases:"rm" help:"Delete VMs and their disks. Volumes are kept unless --volumes is set."`
	Backup   VMBackupCmd   `cmd:"" help:"Back up a VM to a file."`
	Restore  VMRestoreCmd  `cmd:"" help:"Restore a VM from a backup file."`
	Logs     VMLogsCmd     `cmd:"" help:"Show the console output of a VM, or its build log."`
	Console  VMConsoleCmd  `cmd:"" help:"Open the console of a VM. Ctrl-] closes it."`
	Top      VMTopCmd      `cmd:"" help:"Show live resource usage of VMs."`
	Run      VMRunCmd      `cmd:"" help:"Run a container image in a new VM."`
	Exec     VMExecCmd     `cmd:"" help:"Run a command in a VM."`
	Attach   VMAttachCmd   `cmd:"" help:"Connect to the main program of a VM. Ctrl-P Ctrl-Q disconnects."`
	Copy     VMCopyCmd     `cmd:"" aliases:"cp" help:"Copy files to or from a VM."`
	Explain  VMExplainCmd  `cmd:"" help:"Explain why a VM is on its host, or why it has none."`
	Render   VMRenderCmd   `cmd:"" help:"Write a VM's Nix flake to a directory (-o DIR). Works offline."`
}

type VMCreateCmd struct {
	Name string   `arg:"" optional:"" help:"Name of the VM (default: the name in the file)." predictor:"vm"`
	Argv []string `arg:"" optional:"" help:"With --process: the program and its arguments, after --."`

	File         []string `short:"f" sep:"none" placeholder:"FILE" help:"YAML file with one or more VM specs, or - for standard input. Repeatable." predictor:"file"`
	ValidateOnly bool     `help:"Validate the request without changing anything."`
	TakeOver     string   `placeholder:"NODE[:DIR]" help:"With --flake: start on this host, with a copy of DIR/NAME (default /var/lib/microvms)."`

	SpecFlags
	Restart string `aliases:"restart-policy" placeholder:"POLICY" help:"Restart policy: always, on-failure or never (default always)."`
}

// SpecFlags are the flags that describe a VM. A missing flag leaves its field unset, or unchanged in
// an update.
type SpecFlags struct {
	Flake      string            `placeholder:"REF[#ATTR]" help:"Flake that defines the VM: a local directory (./infra#web) or a reference that every host can reach."`
	Hypervisor string            `placeholder:"NAME" help:"qemu, cloud-hypervisor, firecracker or process (default: any that supports the spec)."`
	Machine    string            `placeholder:"TYPE" help:"QEMU machine type: microvm (default, boots fastest) or q35 (default with PCI devices)."`
	Warm       *bool             `negatable:"" help:"Start from a saved boot if the host has one. Needs the guest agent and no writable disks."`
	Health     string            `placeholder:"PROBE" help:"Health check: agent, process, tcp://HOST:PORT or http://HOST:PORT/PATH. Unhealthy VMs are restarted."`
	Image      string            `placeholder:"NAME" help:"Container image, such as nginx:1.29. Arguments after -- replace its command." predictor:"image"`
	Kernel     string            `placeholder:"WHAT" help:"Kernel: a file, sha256:DIGEST or an image name." predictor:"image"`
	Initrd     string            `placeholder:"WHAT" help:"Initial ramdisk: a file, sha256:DIGEST or an image name." predictor:"image"`
	Cmdline    *string           `placeholder:"TEXT" help:"Additional kernel arguments."`
	Disk       []string          `sep:"none" placeholder:"name=N,source=WHAT,size=MIB" help:"Disk of the VM: name=N[,source=IMAGE][,size=MIB][,ro]. Repeatable."`
	Network    []string          `sep:"none" placeholder:"NAME[,ADDRESS]" help:"Network to attach, or user for the hypervisor's NAT. Repeatable."`
	Port       []string          `short:"p" sep:"none" placeholder:"[ADDRESS:]HOST:GUEST[/udp]" help:"Forward a host port to a guest port. Repeatable."`
	Volume     []string          `sep:"none" placeholder:"NAME[:ro]" help:"Volume to attach as a disk. Repeatable."`
	Device     []string          `placeholder:"KIND[=COUNT]" help:"PCI devices of the host to pass through; none removes them. Repeatable."`
	Share      []string          `sep:"none" placeholder:"TAG=/FOLDER[:ro]" help:"Host directory to share with the guest (mount -t virtiofs TAG DIR); none removes all. Repeatable."`
	Process    bool              `help:"Run a program without isolation instead of a VM."`
	Env        map[string]string `mapsep:"none" placeholder:"NAME=VALUE" help:"Environment variable for --process or --image. Repeatable."`
	Vcpus      *uint32           `placeholder:"N" help:"Number of vCPUs (default 1)."`
	Memory     *uint64           `placeholder:"MIB" help:"Memory in MiB (default 512)."`
	OnHostLoss string            `placeholder:"WHAT" help:"If the host is lost: replace (restart elsewhere) or wait for the host (default with disks)."`
	OnUpdate   string            `placeholder:"WHAT" help:"When an update takes effect: next-start or restart (default next-start)."`
	Prebuild   *uint32           `placeholder:"N" help:"Number of additional hosts that keep the Nix build ready (default 0)."`
	Label      map[string]string `mapsep:"none" placeholder:"KEY=VALUE" help:"Label of the VM. Repeatable."`
	Require    map[string]string `mapsep:"none" placeholder:"KEY=VALUE" help:"Label that the host must have. Repeatable."`
	Lease      *time.Duration    `placeholder:"TIME" help:"Lease duration for this VM (default: the cluster's)."`
	StopGrace  *time.Duration    `placeholder:"TIME" help:"Time to shut down before the VM is killed (default 20s)."`
	Priority   *int32            `placeholder:"N" help:"Priority from -1000 to 1000. VMs with a higher one are placed first (default 0)."`
	Set        []string          `sep:"none" placeholder:"KEY=VALUE" help:"Any field of a spec file, such as health.interval_ms=500. An empty value removes it. Repeatable."`
}

type VMUpdateCmd struct {
	Name string   `arg:"" optional:"" help:"Name of the VM (default: the name in the file)." predictor:"vm"`
	Argv []string `arg:"" optional:"" help:"With --process: the program and its arguments, after --."`

	File         []string `short:"f" sep:"none" placeholder:"FILE" help:"YAML file with complete new specs, or - for standard input. Repeatable." predictor:"file"`
	ValidateOnly bool     `help:"Validate the request without changing anything."`
	Restart      bool     `help:"Restart the VM when the new spec is built."`

	SpecFlags
	RestartPolicy string   `placeholder:"POLICY" help:"Restart policy: always, on-failure or never."`
	Detach        []string `sep:"none" placeholder:"VOLUME" help:"Volume to detach. Repeatable." predictor:"volume"`
}

type VMResizeCmd struct {
	Name         string  `arg:"" help:"Name of the VM." predictor:"vm"`
	Memory       *uint64 `placeholder:"MIB" help:"Memory in MiB. Takes effect at once up to the amount at the last start."`
	Cpus         *uint32 `aliases:"vcpus" placeholder:"N" help:"Number of vCPUs. Takes effect at the next start."`
	Restart      bool    `help:"Restart the VM now."`
	ValidateOnly bool    `help:"Validate the request without changing anything."`
}

type VMRollbackCmd struct {
	Name    string `arg:"" help:"Name of the VM." predictor:"vm"`
	To      uint32 `placeholder:"GENERATION" help:"Generation shown by 'blixard vm history' (default: the previous one)."`
	Restart bool   `help:"Restart the VM with that spec."`
}

type VMBuildCmd struct {
	Names    []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Refresh  bool     `help:"Rebuild with the newest version of all flake inputs."`
	Prebuild *uint32  `placeholder:"N" help:"Number of additional hosts that keep the build ready."`
	Restart  bool     `help:"Restart the VMs with the new build."`
}

type VMHistoryCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
}

type VMGetCmd struct {
	Name  string `arg:"" help:"Name of the VM." predictor:"vm"`
	Spec  bool   `help:"Print the VM as a file for 'vm create -f' and 'vm update -f'."`
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

type VMListCmd struct {
	Label map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Only VMs with this label. Repeatable."`
	Stale bool              `help:"Read the local copy of the server, which may lag behind."`
	Watch bool              `short:"w" help:"Show each change as it occurs."`
}

type VMStartCmd struct {
	Names    []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	NewDisks []string `placeholder:"DISK" help:"Give up these missing disks, and start with new ones. Asks first."`
}

type VMStopCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

type VMRestartCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

type VMPauseCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

type VMResumeCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

type VMMigrateCmd struct {
	Names   []string      `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	To      string        `placeholder:"NODE" help:"Target host (default: the host with the most free resources)." predictor:"node"`
	Offline bool          `help:"Stop the VM, and start it on the target host."`
	Cancel  bool          `help:"Cancel a move. The VM stays on its host."`
	Within  time.Duration `placeholder:"TIME" help:"Maximum duration of a live move (default 10m)."`
}

type VMDeleteCmd struct {
	Names []string          `arg:"" optional:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Label map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Delete all VMs with this label. Repeatable. Asks first."`
	UID   string            `name:"uid" help:"Only if the VM has this uid."`

	Volumes bool `help:"Also delete the volumes that they could write, unless other VMs use them."`
}

type VMBackupCmd struct {
	Name  string `arg:"" help:"Name of the VM. It must be stopped, unless --pause or --memory is set." predictor:"vm"`
	File  string `arg:"" help:"File to write." predictor:"file"`
	Pause bool   `xor:"how" help:"Pause a running VM while its disks are copied."`

	Memory   bool   `xor:"how" help:"Include the memory of a running VM."`
	Snapshot string `xor:"how" placeholder:"NAME" help:"Back up an existing snapshot, including memory." predictor:"snapshot"`
}

type VMRestoreCmd struct {
	File string `arg:"" help:"File written by 'blixard vm backup'." predictor:"file"`
	Name string `placeholder:"NAME" help:"Name of the restored VM (default: its old name)."`
	Host string `placeholder:"NODE" help:"Host to restore to (default: any suitable host)." predictor:"node"`

	Memory bool `negatable:"" default:"true" help:"Continue from the saved memory, if the backup includes it."`
}

type VMLogsCmd struct {
	Name   string `arg:"" help:"Name of the VM." predictor:"vm"`
	Follow bool   `short:"f" help:"Show new output as it arrives."`
	Tail   uint64 `placeholder:"BYTES" help:"Number of bytes to show from the end."`
	Build  bool   `help:"Show the log of the newest build."`
}

type VMConsoleCmd struct {
	Name     string `arg:"" help:"Name of the VM." predictor:"vm"`
	ReadOnly bool   `short:"r" help:"Do not send any input."`
	Tail     uint64 `default:"4096" placeholder:"BYTES" help:"Bytes of earlier output to show first."`
}

type VMTopCmd struct {
	Names    []string      `arg:"" optional:"" name:"name" help:"Only these VMs." predictor:"vm"`
	Interval time.Duration `default:"2s" placeholder:"2s" help:"Time between updates."`
	Sort     string        `enum:"name,cpu,memory" default:"name" placeholder:"WHAT" help:"Sort by name, cpu or memory (default name)."`
	Once     bool          `help:"Print once and exit."`
}

type VMExplainCmd struct {
	Name  string `arg:"" help:"Name of the VM." predictor:"vm"`
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

type VMRenderCmd struct {
	File           string `short:"f" required:"" placeholder:"FILE" help:"YAML file with one or more VM specs, or - for standard input." predictor:"file"`
	UID            string `name:"uid" help:"VM uid from which addresses are derived (default: the name)."`
	ClusterID      string `name:"cluster-id" help:"Cluster id from which addresses are derived."`
	Nixpkgs        string `placeholder:"FLAKE" help:"Flake reference of nixpkgs (default: its unstable branch)."`
	FlakeParts     string `placeholder:"FLAKE" help:"Flake reference of flake-parts."`
	Microvm        string `placeholder:"FLAKE" help:"Flake reference of microvm.nix."`
	BlixardModules string `placeholder:"FLAKE" help:"Flake reference of Blixard's modules (default: written next to the flake)."`
	Lock           string `placeholder:"FILE" help:"flake.lock file to include." predictor:"file"`
	Nix            string `env:"BLIXARD_NIX" placeholder:"FILE" help:"Nix program that checks inline modules (default: nix in PATH)." predictor:"file"`
}

type ModulesCmd struct{}

type NodeCmd struct {
	List     NodeListCmd     `cmd:"" aliases:"ls" help:"List nodes."`
	Get      NodeGetCmd      `cmd:"" help:"Show a node."`
	Invite   NodeInviteCmd   `cmd:"" help:"Print the command that adds another machine to the cluster."`
	Top      NodeTopCmd      `cmd:"" help:"Show live resource usage of nodes."`
	Cordon   NodeCordonCmd   `cmd:"" help:"Stop placing new VMs on nodes. Their VMs stay."`
	Uncordon NodeUncordonCmd `cmd:"" help:"Allow new VMs on nodes again."`
	Drain    NodeDrainCmd    `cmd:"" help:"Move all VMs to other nodes. The drain continues if this command ends."`
	Off      NodeOffCmd      `cmd:"" name:"confirm-off" help:"Confirm that a machine is off, so that VMs without data restart elsewhere at once."`
	Label    NodeLabelCmd    `cmd:"" help:"Change the labels of a node. VMs that run there stay."`
	Restore  NodeRestoreCmd  `cmd:"" help:"End a drain. VMs that it stopped are started; moved VMs stay where they are."`
}

type NodeListCmd struct {
	Stale bool `help:"Read the local copy of the server, which may lag behind."`
}

type NodeGetCmd struct {
	Name  string `arg:"" help:"Name of the node." predictor:"node"`
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

type NodeTopCmd struct {
	Names    []string      `arg:"" optional:"" name:"name" help:"Only these nodes." predictor:"node"`
	Interval time.Duration `default:"2s" placeholder:"2s" help:"Time between updates."`
	Once     bool          `help:"Print once and exit."`
}

type NodeLabelCmd struct {
	Name   string   `arg:"" help:"Name of the node." predictor:"node"`
	Labels []string `arg:"" name:"label" help:"KEY=VALUE sets a label, and KEY- removes it."`
}

type NodeCordonCmd struct {
	Names []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
}

type NodeUncordonCmd struct {
	Names []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
}

type NodeOffCmd struct {
	Name string `arg:"" help:"Name of the node." predictor:"node"`
}

type NodeDrainCmd struct {
	Names     []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
	Parallel  *uint32  `placeholder:"2" help:"Number of VMs to move at the same time (default 2)."`
	StopLocal bool     `help:"Stop VMs that cannot be moved because of their disks, until 'blixard node restore'."`
	DryRun    bool     `help:"Show where each VM would move, without changing anything."`
}

type NodeRestoreCmd struct {
	Names []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
}

type ImageCmd struct {
	Pull    ImagePullCmd    `cmd:"" help:"Get a container image from a registry."`
	Import  ImageImportCmd  `cmd:"" help:"Store a container image from an archive or a directory."`
	Push    ImagePushCmd    `cmd:"" help:"Upload a kernel, an initrd or a disk image."`
	List    ImageListCmd    `cmd:"" aliases:"ls" help:"List images."`
	Inspect ImageInspectCmd `cmd:"" help:"Show an image and the VMs that use it."`
	Delete  ImageDeleteCmd  `cmd:"" aliases:"rm" help:"Delete images that no VM uses."`
	Prune   ImagePruneCmd   `cmd:"" help:"Delete all container images that no VM uses."`
}

type ImagePullCmd struct {
	Name    string `arg:"" help:"Name of the image, such as nginx:1.29."`
	Missing bool   `help:"Do not ask the registry if the cluster has the image."`
}

type ImageImportCmd struct {
	File string `arg:"" help:"Archive of 'docker save', directory of an OCI image layout, or - for standard input." predictor:"file"`
	Name string `arg:"" optional:"" help:"Name of the image (default: the names in the archive)."`
}

type ImageInspectCmd struct {
	Name string `arg:"" help:"Name of the image, or sha256:DIGEST." predictor:"image"`
}

type ImageDeleteCmd struct {
	Name []string `arg:"" help:"Names of images, or sha256:DIGEST." predictor:"image"`
}

type ImagePruneCmd struct {
	All bool `help:"Also delete kernels, initrds and disk images."`
}

type KernelCmd struct {
	List KernelListCmd `cmd:"" aliases:"ls" help:"List the kernels for VMs with container images."`
	Set  KernelSetCmd  `cmd:"" help:"Choose the kernel for new VMs with container images."`
}

type KernelListCmd struct{}

type KernelSetCmd struct {
	Version string `arg:"" help:"Version of the kernel, as 'blixard kernel list' shows it, or newest."`
}

type ImagePushCmd struct {
	File string `arg:"" help:"Kernel, initrd or disk image." predictor:"file"`
	Name string `arg:"" optional:"" help:"Name of the image (default: the file name)."`
}

type ImageListCmd struct {
	Stale bool `help:"Read the local copy of the server, which may lag behind."`
}

type VersionCmd struct{}
