package cli

import (
	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/fleet"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/storage"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
)

// rootCmd is the grammar of the command line, for kong.
type rootCmd struct {
	session.Flags

	Run    vm.RunCmd       `cmd:"" group:"Daily work:" help:"Run a container image in a new VM."`
	Exec   vm.ExecCmd      `cmd:"" group:"Daily work:" help:"Run a command in a VM."`
	Cp     vm.CopyCmd      `cmd:"" group:"Daily work:" help:"Copy files to or from a VM."`
	Ps     vm.PsCmd        `cmd:"" group:"Daily work:" help:"List running VMs."`
	Logs   vm.LogsCmd      `cmd:"" group:"Daily work:" help:"Show the output of a VM."`
	Stop   vm.StopCmd      `cmd:"" group:"Daily work:" help:"Shut down VMs. Their files are kept."`
	Start  vm.StartCmd     `cmd:"" group:"Daily work:" help:"Start stopped VMs."`
	Rm     vm.RmCmd        `cmd:"" group:"Daily work:" help:"Delete VMs and their files. Volumes are kept."`
	Deploy fleet.DeployCmd `cmd:"" group:"Daily work:" help:"Create and update all NixOS VMs of a flake."`
	Attach vm.AttachCmd    `cmd:"" hidden:"" help:"Connect to the main program of a VM. Ctrl-P Ctrl-Q disconnects."`

	VM       vm.Cmd              `cmd:"" name:"vm" group:"Resources:" help:"Manage VMs: create, update, explain, move, console, ..."`
	Node     cluster.NodeCmd     `cmd:"" group:"Resources:" help:"Show nodes, and prepare them for maintenance."`
	Events   cluster.EventsCmd   `cmd:"" group:"Resources:" help:"Show events of VMs and nodes."`
	Volume   storage.VolumeCmd   `cmd:"" group:"Resources:" help:"Manage volumes: disks that exist independently of any VM."`
	Disk     storage.DiskCmd     `cmd:"" group:"Resources:" help:"Show the disks of VMs, and manage left-behind disks."`
	Snapshot storage.SnapshotCmd `cmd:"" group:"Resources:" help:"Manage VM snapshots (memory and disks)."`
	Image    storage.ImageCmd    `cmd:"" group:"Resources:" help:"Manage container images and other files that VMs boot from."`
	Kernel   storage.KernelCmd   `cmd:"" group:"Resources:" help:"Choose the kernel for VMs with container images."`
	Network  cluster.NetworkCmd  `cmd:"" group:"Resources:" help:"Manage networks that VMs attach to."`
	Address  cluster.AddressCmd  `cmd:"" group:"Resources:" help:"Manage floating addresses: they move to another host when theirs is lost."`
	Up       cluster.UpCmd       `cmd:"" group:"Clusters:" help:"Run a development cluster on this machine."`
	Serve    cluster.ServeCmd    `cmd:"" group:"Clusters:" help:"Run a node of a cluster on this machine."`
	Shutdown cluster.ShutdownCmd `cmd:"" group:"Clusters:" help:"Stop the VMs of this machine before it is switched off. They start again at the next boot."`
	Down     cluster.DownCmd     `cmd:"" group:"Clusters:" help:"Stop the cluster that 'blixard run' has started, and its VMs. Their data are kept."`
	Doctor   cluster.DoctorCmd   `cmd:"" group:"Clusters:" help:"Check whether this machine has what VMs need, and show the remedies."`
	Cluster  cluster.Cmd         `cmd:"" group:"Clusters:" help:"Create a cluster, and manage its members and settings."`

	Login   cluster.LoginCmd   `cmd:"" group:"Access:" help:"Use an invitation to get access to a cluster from this machine."`
	Context cluster.ContextCmd `cmd:"" group:"Access:" help:"Choose between the clusters that you have logged in to."`
	User    cluster.UserCmd    `cmd:"" group:"Access:" help:"Invite users, and manage their roles."`
	Token   cluster.TokenCmd   `cmd:"" group:"Access:" help:"Manage API tokens and open invitations."`
	Auth    cluster.AuthCmd    `cmd:"" group:"Access:" help:"Check your rights."`

	Completion completionCmd `cmd:"" group:"This program:" help:"Print shell completion code for bash, zsh or fish."`
	Schema     schemaCmd     `cmd:"" group:"This program:" help:"Print the JSON schema of spec files, for editors."`
	Version    versionCmd    `cmd:"" group:"This program:" help:"Show the version."`

	Modules fleet.ModulesCmd `cmd:"" hidden:"" group:"This program:" help:"Write Blixard's NixOS and flake-parts modules to a directory (-o DIR)."`
	Sim     simCmd           `cmd:"" hidden:"" group:"This program:" help:"Run simulated clusters (executes blixard-sim)."`
}
