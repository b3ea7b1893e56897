// Package docker has what users and scripts expect from Docker's command line: the fields of its templates,
// its filters, and the reasons why Blixard refuses some of its flags and commands.
package docker

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Misuse is a mistake in a command line for which Docker exits with 1, also in commands that run a program.
type Misuse struct{ *failure.Failure }

func (m Misuse) Unwrap() error { return m.Failure }

// OwnCode is an error that Docker's command of the same name can't have, so it keeps Blixard's exit code.
type OwnCode struct{ *failure.Failure }

func (o OwnCode) Unwrap() error { return o.Failure }

// refusal is the reason why some flags or commands don't exist, with the remedy.
type refusal struct{ names, why, next string }

// refusedFlags has the flags of Docker that Blixard lacks, by command.
var refusedFlags = map[string][]refusal{
	"run": {
		{"ipc pid uts userns cgroupns", "a VM has its own kernel, and shares no namespace with its host or other VMs", "remove the flag"},
		{"cgroup-parent oom-score-adj oom-kill-disable", "Blixard manages the processes and the cgroup of a VM on its host", "remove the flag"},
		{"cpu-period cpu-quota cpu-rt-period cpu-rt-runtime cpuset-cpus cpuset-mems cpu-count cpu-percent",
			"a VM has whole vCPUs, which its own kernel schedules", "use --cpus"},
		{"kernel-memory memory-swappiness", "a VM has a fixed amount of memory and no swap space", "use --memory"},
		{"blkio-weight blkio-weight-device device-read-bps device-read-iops device-write-bps device-write-iops io-maxbandwidth io-maxiops",
			"a VM does not use the block devices of its host", "a spec file can limit each disk: see 'blixard vm schema'"},
		noDeviceFiles,
		{"runtime isolation", "each image runs in a VM", "use --hypervisor"},
		{"log-driver log-opt", "the host stores the newest 16 MiB of the output of each VM", "use 'blixard logs'"},
		{"volume-driver", "Blixard has one kind of volume", "use --copies for a volume that survives its host"},
		{"storage-opt", "the writable layer of a VM is a disk", "use --size"},
		{"link", "VMs of one network find each other by name", "use --network-alias for another name"},
		{"ip6 link-local-ip", "the IPv6 addresses of a VM are derived from its MAC address", "use --mac-address"},
		{"annotation use-api-socket", "the flag configures Docker's engine", "remove the flag"},
		{"disable-content-trust", "Blixard does not verify the signatures of images", "name the image by its digest"},
		fixedKeys,
	},
	"volume create": {
		{"d driver", "Blixard has one kind of volume, which is a disk", "remove the flag; --size sets the size, and --copies the number of hosts"},
		{"o opt", "a volume is a disk, and has no driver that takes options", "use --size for the size, as in --size 1g"},
	},
	"stats": {
		{"a all", "only a running VM uses CPU time and memory", "use 'blixard ps -a' for the other VMs"},
		{"format no-trunc", "the table has other columns than Docker's, and shortens none", "use -o json"},
	},
	"deploy": {
		{"down", "a deploy only creates and updates", "blixard project delete NAME"},
		{"rollback", "a deploy only creates and updates", "blixard project rollback NAME"},
	},
	"exec":    {fixedKeys},
	"attach":  {fixedKeys},
	"start":   {fixedKeys, {"checkpoint checkpoint-dir", "Blixard saves whole VMs as snapshots", "use 'blixard snapshot restore'"}},
	"stop":    {fixedSignal},
	"restart": {fixedSignal},
	"ps":      {{"s size", "the files of a VM are inside of a disk that only its guest reads", "use 'blixard exec NAME df /'"}},
	"inspect": {{"s size", "the files of a VM are inside of a disk that only its guest reads", "use 'blixard exec NAME df /'"}},
	"logs":    {{"details", "Blixard has no log drivers that add attributes to a line", "remove the flag"}},
	"rm":      {{"l link", "VMs have no links, and find each other by name", "remove the flag"}},
	"pull":    {{"a all-tags", "Blixard converts and stores each image as a whole", "pull the tags that you need"}},
}

var (
	fixedKeys   = refusal{"detach-keys", "the keys that disconnect are always Ctrl-P Ctrl-Q", "remove the flag"}
	fixedSignal = refusal{"s signal", "a VM keeps the stop signal that it was created with", "use 'blixard kill --signal' for another signal"}

	noDeviceFiles = refusal{"device-cgroup-rule gpus", "a VM has its own kernel, and can't open the device files of its host",
		"the VM has its own /dev/fuse and /dev/net/tun; --device KIND passes a PCI device"}
)

var refusedCommands = []refusal{
	{"build buildx builder commit", "Blixard does not build images", "build the image with another program, then use 'blixard image load -i FILE'"},
	{"push save export history", "Blixard stores images as file systems, without their layers", "use 'blixard cp' for the files of a VM"},
	{"diff", "the files of a VM are inside of a disk that only its guest reads", "use 'blixard exec' or 'blixard cp'"},
	{"rename", "the name of a VM is also its host name and the name of its disks", "create another VM, and keep data in volumes"},
	{"stack", otherName, "use 'blixard deploy' in the directory of the compose file, and 'blixard project delete NAME' to end it"},
}

const otherName = "the command has another name"

// ExplainFlag returns why a command lacks a flag of Docker, or nil if Docker has no such flag.
func ExplainFlag(command, flag string) *failure.Failure {
	if command == "create" || command == "update" {
		command = "run"
	}
	return explain(refusedFlags[command], strings.TrimLeft(flag, "-"), flag+" is not supported")
}

// ExplainDeviceFile returns why --device does not accept a path.
func ExplainDeviceFile(path string) *failure.Failure {
	return &failure.Failure{
		Code: failure.ExitUsage,
		What: "--device " + path + " is not supported",
		Why:  noDeviceFiles.why,
		Next: noDeviceFiles.next,
	}
}

// ExplainCommand returns why Blixard lacks a command of Docker, or nil if Docker has no such command.
func ExplainCommand(name string) *failure.Failure {
	return explain(refusedCommands, name, fmt.Sprintf("there is no command %q", name))
}

func explain(refusals []refusal, name, what string) *failure.Failure {
	for _, r := range refusals {
		if slices.Contains(strings.Fields(r.names), name) {
			return &failure.Failure{Code: failure.ExitUsage, What: what, Why: r.why, Next: r.next}
		}
	}
	return nil
}
