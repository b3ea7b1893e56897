package vm

import (
	"github.com/alecthomas/kong"
)

// Cmd is 'blixard vm'.
type Cmd struct {
	List        listCmd        `cmd:"" aliases:"ls" help:"List all VMs and their hosts, also stopped ones."`
	Get         getCmd         `cmd:"" help:"Show a VM."`
	Explain     explainCmd     `cmd:"" help:"Explain why a VM is on its host, or why it doesn't run."`
	Create      createCmd      `cmd:"" help:"Create and start a VM, also from a flake or a disk image."`
	Update      updateCmd      `cmd:"" help:"Change the memory, CPUs, image, ports, ... of a VM."`
	Migrate     migrateCmd     `cmd:"" help:"Move VMs to another host."`
	Console     consoleCmd     `cmd:"" help:"Open the console of a VM. Ctrl-] closes it."`
	Start       StartCmd       `cmd:"" help:"Start stopped VMs."`
	Stop        StopCmd        `cmd:"" help:"Shut down VMs, or kill them after their stop timeout."`
	Restart     RestartCmd     `cmd:"" help:"Restart VMs on their hosts, with their newest spec."`
	Pause       PauseCmd       `cmd:"" help:"Pause VMs."`
	Resume      ResumeCmd      `cmd:"" help:"Resume paused VMs."`
	Clone       cloneCmd       `cmd:"" help:"Create a VM from a snapshot."`
	Unshare     unshareCmd     `cmd:"" help:"Copy a VM's paths of the host into disks, with a restart."`
	AcceptShare acceptShareCmd `cmd:"" help:"Let a VM use a share that is now in another file system."`
	Delete      deleteCmd      `cmd:"" help:"Delete VMs and their disks. Volumes are kept by default."`

	History  historyCmd  `cmd:"" group:"Specs:" help:"Show earlier specs of a VM."`
	Diff     diffCmd     `cmd:"" group:"Specs:" help:"Compare two specs of a VM, and their packages."`
	Rollback rollbackCmd `cmd:"" group:"Specs:" help:"Return a VM to an earlier spec. Its data are unchanged."`

	Build  buildCmd  `cmd:"" group:"NixOS:" help:"Wait for the Nix build of VMs, or rebuild them."`
	Key    keyCmd    `cmd:"" group:"NixOS:" help:"Show the public SSH host key and the age recipient of a VM."`
	Render renderCmd `cmd:"" group:"NixOS:" help:"Write the flake of a spec to a directory (-o DIR), offline."`
}

// LongHelp has the help texts that don't fit in the line of their flag.
var LongHelp = kong.Vars{
	"create_file_help":   "YAML file with one or more VM specs, or - for standard input. Repeatable.",
	"update_file_help":   "YAML file with complete new specs, or - for standard input. Repeatable.",
	"spec_flake_help":    "Flake that defines the VM: a directory (./infra#web), which needs Nix here, or a reference such as github:me/infra.",
	"spec_liveness_help": "Restart the VM when this health check fails: agent, process, tcp://[HOST]:PORT or http://[HOST]:PORT/PATH.",
	"spec_volume_help":   "Mount a volume, or a local file or directory. Without a container image, NAME[:ro] attaches a disk. Repeatable.",
	"spec_set_help":      "Any field of a spec file, such as health.interval=5s. An empty value removes it. Repeatable.",
	"spec_secret_help":   "Secret as the file /run/secrets/NAME. Options: target=FILE, uid=N, gid=N, mode=0400, or type=env for a variable. Repeatable.",
	"spec_on_host_loss_help": "If the host is lost: wait for it, or replace the VM elsewhere without its files " +
		"(default: wait if the VM keeps data; with --copies 2 it restarts elsewhere with its data). A VM with persistent disks can't change to replace.",
	"spec_on_lease_end_help": "When the --lease ends: suspend the VM until contact returns, or kill it, " +
		"for programs that would act on an old lock (default suspend). " +
		"kill can delay the failover of all VMs on its host to 19 s.",
}
