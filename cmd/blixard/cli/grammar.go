package cli

import (
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/backup"
	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/composecmd"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/ingress"
	"github.com/blixard/blixard/cmd/blixard/cli/projectcmd"
	"github.com/blixard/blixard/cmd/blixard/cli/statuscmd"
	"github.com/blixard/blixard/cmd/blixard/cli/storage"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/cli/webcmd"
)

// DailyCmd has Docker's commands for containers.
type DailyCmd struct {
	Run     vm.RunCmd       `cmd:"" group:"Daily work:" help:"Run a container image in a new VM."`
	Create  vm.CreateCmd    `cmd:"" docker:"" names:"" group:"Daily work:" help:"Create a VM for a container image, without starting it."`
	Exec    vm.ExecCmd      `cmd:"" docker:"" group:"Daily work:" help:"Run a command in a VM."`
	Attach  vm.AttachCmd    `cmd:"" docker:"" group:"Daily work:" help:"Connect to the main program of a VM. Ctrl-P Ctrl-Q disconnects."`
	Cp      vm.CopyCmd      `cmd:"" docker:"" group:"Daily work:" help:"Copy files to or from a VM."`
	Ps      vm.PsCmd        `cmd:"" docker:"" group:"Daily work:" help:"List running VMs, and each container of a pod."`
	Logs    vm.LogsCmd      `cmd:"" docker:"" group:"Daily work:" help:"Show the output of a VM, or its build log."`
	Top     vm.ProcessesCmd `cmd:"" docker:"" group:"Daily work:" help:"List the processes in a VM."`
	Stats   vm.StatsCmd     `cmd:"" docker:"" group:"Daily work:" help:"Show live resource usage of VMs."`
	Inspect vm.InspectCmd   `cmd:"" docker:"" group:"Daily work:" help:"Print VMs, images or volumes as JSON, with Docker's fields."`
	Port    vm.PortCmd      `cmd:"" docker:"" group:"Daily work:" help:"List the published ports of a VM."`
	Stop    vm.StopCmd      `cmd:"" docker:"" names:"" group:"Daily work:" help:"Shut down VMs. Their files are kept."`
	Start   vm.StartCmd     `cmd:"" docker:"" names:"" group:"Daily work:" help:"Start stopped VMs."`
	Restart vm.RestartCmd   `cmd:"" docker:"" names:"" group:"Daily work:" help:"Restart VMs."`
	Kill    vm.KillCmd      `cmd:"" docker:"" names:"" group:"Daily work:" help:"End VMs at once, or send a signal to their programs."`
	Pause   vm.PauseCmd     `cmd:"" docker:"" names:"" group:"Daily work:" help:"Pause VMs."`
	Unpause vm.ResumeCmd    `cmd:"" docker:"" names:"" group:"Daily work:" help:"Resume paused VMs."`
	WaitFor vm.WaitCmd      `cmd:"" name:"wait" docker:"" group:"Daily work:" help:"Wait until VMs end, and print their exit codes."`
	Rm      vm.RmCmd        `cmd:"" docker:"" names:"" group:"Daily work:" help:"Delete VMs and their files. Volumes are kept."`
}

type containerCmd struct {
	Prune vm.PruneCmd `cmd:"" docker:"" names:"" help:"Delete the VMs of container images that have ended. Asks first."`
}

// clusterCmd adds the commands for hosts to those of a client.
type clusterCmd struct {
	Init initCmd `cmd:"" help:"Create a cluster with this node as its first member."`
	Join joinCmd `cmd:"" help:"Add this node to an existing cluster."`
	cluster.Cmd
	Restore restoreCmd    `cmd:"" group:"After a disaster:" help:"Restore a lost cluster from its recovery sheet or a file, or continue a restore."`
	Rejoin  rejoinCmd     `cmd:"" group:"After a disaster:" help:"Shut down this node's guests, and add it to the restored cluster."`
	Dev     devClusterCmd `cmd:"" group:"Tests:" help:"Run a temporary cluster of several nodes on this machine."`
}

// vmCmd adds the commands that describe specs.
type vmCmd struct {
	vm.Cmd
	Schema  schemaCmd         `cmd:"" group:"Specs:" help:"Print the JSON schema of spec files, for editors."`
	Modules deploy.ModulesCmd `cmd:"" hidden:"" help:"Write Blixard's NixOS and flake-parts modules to a directory (-o DIR)."`
}

// nodeCmd adds the commands for hosts to those of a client.
type nodeCmd struct {
	cluster.NodeCmd
	Restart nodeRestartCmd `cmd:"" group:"This machine:" help:"Restart the daemon of this machine, to apply its configuration. VMs continue to run."`
	Stop    nodeStopCmd    `cmd:"" group:"This machine:" help:"Stop the VMs and the daemon of this machine, also for later boots. The data are kept."`
	StopVMs nodeStopVMsCmd `cmd:"" name:"stop-vms" group:"This machine:" help:"Stop the VMs of this machine before it is switched off. They start again at the next boot."`
	Check   checkConfigCmd `cmd:"" name:"check-config" group:"This machine:" help:"Check the names and values in a configuration file."`
}

// rootCmd is the grammar of the command line, for kong. A command with the tag docker has Docker's exit
// codes. A command with the tag names prints names by default.
type rootCmd struct {
	cmdclient.Flags

	DailyCmd
	Images storage.ImagesCmd `cmd:"" docker:"" group:"Images:" help:"List container images."`
	Pull   storage.PullCmd   `cmd:"" docker:"" group:"Images:" help:"Get a container image from a registry."`
	Load   storage.LoadCmd   `cmd:"" docker:"" group:"Images:" help:"Store a container image from an archive of 'docker save'."`
	Tag    storage.TagCmd    `cmd:"" docker:"" group:"Images:" help:"Give a container image one more name."`
	Rmi    storage.RmiCmd    `cmd:"" docker:"" group:"Images:" help:"Delete images that no VM uses."`

	Deploy   deploy.Cmd          `cmd:"" group:"Resources:" help:"Create and update the VMs of a compose file, a flake or spec files."`
	Compose  composecmd.Cmd      `cmd:"" group:"Resources:" help:"Run the commands of Docker Compose: up, run, exec, logs, ..."`
	Project  projectcmd.Cmd      `cmd:"" group:"Resources:" help:"List, roll back or delete projects."`
	Status   statuscmd.Cmd       `cmd:"" group:"Resources:" help:"Show whether nodes, projects and backups are healthy. Exits with 7 for a problem."`
	VM       vmCmd               `cmd:"" name:"vm" group:"Resources:" help:"Manage VMs: create, update, explain, migrate, console, ..."`
	Node     nodeCmd             `cmd:"" group:"Resources:" help:"Manage machines: list, invite, drain, remove, stop, ..."`
	Events   cluster.EventsCmd   `cmd:"" group:"Resources:" help:"Show events of VMs and nodes."`
	Volume   storage.VolumeCmd   `cmd:"" group:"Resources:" help:"Manage volumes: disks that exist independently of any VM."`
	Secret   storage.SecretCmd   `cmd:"" group:"Resources:" help:"Manage secrets: passwords and keys that only their VMs can read."`
	Disk     storage.DiskCmd     `cmd:"" group:"Resources:" help:"Show the disks of VMs, and restore deleted or orphaned ones."`
	Snapshot storage.SnapshotCmd `cmd:"" group:"Resources:" help:"Manage VM snapshots (memory and disks)."`
	Image    storage.ImageCmd    `cmd:"" group:"Resources:" help:"Manage container images and other files that VMs boot from."`
	Kernel   storage.KernelCmd   `cmd:"" group:"Resources:" help:"Choose and upgrade the kernel of VMs with container images."`
	System   storage.SystemCmd   `cmd:"" group:"Resources:" help:"Show what uses the disks of the nodes."`
	Network  cluster.NetworkCmd  `cmd:"" group:"Resources:" help:"Manage networks that VMs attach to."`
	Address  cluster.AddressCmd  `cmd:"" group:"Resources:" help:"Manage floating addresses: they move to another host when theirs is lost."`
	Web      webcmd.Cmd          `cmd:"" group:"Clusters:" help:"Open the web console in your browser."`
	Serve    serveCmd            `cmd:"" group:"Clusters:" help:"Run a node of a cluster on this machine."`
	Doctor   doctorCmd           `cmd:"" group:"Clusters:" help:"Check whether this machine can run VMs, and show the remedies."`
	Cluster  clusterCmd          `cmd:"" group:"Clusters:" help:"Create, join, test or restore a cluster, and manage its settings."`
	Backup   backup.Cmd          `cmd:"" group:"Clusters:" help:"Back up the cluster and its volumes regularly, and restore them."`
	Ingress  ingress.Cmd         `cmd:"" group:"Clusters:" help:"Serve the domains of all projects with HTTPS."`
	Alert    cluster.AlertCmd    `cmd:"" group:"Clusters:" help:"Show the problems that need a person, and send them to a webhook."`

	Login    cluster.LoginCmd   `cmd:"" group:"Access:" help:"Log in to a cluster with an invitation, or to a registry."`
	Logout   cluster.LogoutCmd  `cmd:"" group:"Access:" help:"Remove the login for a registry."`
	Contexts cluster.ContextCmd `cmd:"" name:"context" group:"Access:" help:"Choose between the clusters that you have logged in to."`
	User     cluster.UserCmd    `cmd:"" group:"Access:" help:"Invite users, and manage or check their roles."`
	Token    cluster.TokenCmd   `cmd:"" group:"Access:" help:"Manage API tokens and open invitations."`

	Completion completionCmd `cmd:"" group:"This program:" help:"Print shell completion code for bash, zsh or fish."`
	Version    versionCmd    `cmd:"" group:"This program:" help:"Show the version."`

	Container containerCmd `cmd:"" hidden:"" group:"Daily work:" help:"Delete ended VMs. Docker's other commands in this group are the daily ones."`
}

// shortenCommand replaces Docker's longer names, such as 'container ls' and '--version'. A second copy of these commands in
// the grammar would slow down each start of the program.
func shortenCommand(args []string) []string {
	if slices.Equal(args, []string{"--version"}) {
		return []string{"version"}
	}
	if len(args) < 2 || args[0] != "container" {
		return args
	}

	switch subcommand := args[1]; {
	case subcommand == "prune", strings.HasPrefix(subcommand, "-"):
		return args
	case subcommand == "ls", subcommand == "list":
		return append([]string{"ps"}, args[2:]...)
	}
	return args[1:]
}

// findChild returns the command of a group with a name or an alias, or nil.
func findChild(group *kong.Node, name string) *kong.Node {
	for _, child := range group.Children {
		if child.Name == name || slices.Contains(child.Aliases, name) {
			return child
		}
	}
	return nil
}

// pathOf returns the words of a command after the program, such as "vm list". The root has none.
func pathOf(command *kong.Node) string {
	if command.Parent == nil {
		return ""
	}
	return strings.TrimSpace(pathOf(command.Parent) + " " + command.Name)
}
