package docker

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// HasEnded reports whether a VM does not run, and does not start without a command.
func HasEnded(vm *blixardv1.VM) bool {
	switch vm.GetStatus().GetPhase() {
	case blixardv1.VMPhase_VM_PHASE_STOPPED:
		// The phase is not enough, because a drain or a move also stops a VM.
		return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_STOPPED || vm.Status.Finished
	case blixardv1.VMPhase_VM_PHASE_FAILED:
		neverRestarts := vm.GetEffectiveSpec().GetRestartPolicy() == blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		return neverRestarts || vm.Status.Finished
	}
	return false
}

// State returns the state of a VM with Docker's words.
func State(vm *blixardv1.VM) string {
	switch vm.GetStatus().GetPhase() {
	case blixardv1.VMPhase_VM_PHASE_DELETING:
		return "removing"
	case blixardv1.VMPhase_VM_PHASE_PAUSED:
		return "paused"
	case blixardv1.VMPhase_VM_PHASE_UNREACHABLE:
		if vmview.IsSuspended(vm) {
			return "paused"
		}
		return "dead"
	case blixardv1.VMPhase_VM_PHASE_RUNNING, blixardv1.VMPhase_VM_PHASE_STOPPING:
		return "running"
	}

	if vm.GetStatus().GetStartCount() == 0 {
		return "created"
	}
	if HasEnded(vm) {
		return "exited"
	}
	return "restarting"
}

// Status returns the column STATUS of 'blixard ps'.
func Status(vm *blixardv1.VM) string {
	status := vm.GetStatus()
	if HasEnded(vm) && status.ExitCode != nil {
		text := fmt.Sprintf("Exited (%d)", status.GetExitCode())
		// Unless a VM is finished, any report of its host changes its time.
		if status.Finished && status.ChangeTime != nil {
			text += " " + output.Age(status.ChangeTime) + " ago"
		}
		return text
	}

	switch {
	case vocab.ReasonOf(status) == vocab.Created:
		return "Created"
	case vocab.ReasonOf(status) == vocab.Waiting:
		return "Pending (" + output.OneLine(status.Message) + ")"
	case status.ExitCode != nil:
		return fmt.Sprintf("Restarting (%d)", status.GetExitCode())
	case status.GetStarting() && vocab.ReasonOf(status) == vocab.Booting: // in Docker, Up means that the program runs
		return "Starting"
	case status.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING && vmview.BootReason(vm) == "":
		return "Up"
	case status.GetPhase() == blixardv1.VMPhase_VM_PHASE_PAUSED:
		return "Up (Paused)"
	default:
		return vmview.Phase(vm)
	}
}

// healthOf returns Docker's word for the health of a VM, or "" without a check.
func healthOf(vm *blixardv1.VM) string {
	health := vmview.Health(vm)
	switch health {
	case blixardv1.HealthState_HEALTH_STATE_UNSPECIFIED:
		return ""
	case blixardv1.HealthState_HEALTH_STATE_UNKNOWN:
		return "starting"
	}
	return output.KebabCase(health.String(), "HEALTH_STATE_")
}

func networksOf(vm *blixardv1.VM) (names []string) {
	for _, assigned := range vm.GetStatus().GetInterfaces() {
		names = append(names, assigned.Network)
	}
	return names
}

// imageName returns the name of a VM's container image. A restored VM and a clone have it only in their program.
func imageName(vm *blixardv1.VM) string {
	return cmp.Or(vm.GetSpec().GetImage().GetReference(), vm.GetEffectiveSpec().GetBoot().GetProgram().GetImage())
}

// ImageID returns sha256:DIGEST for the container image of a VM, or "".
func ImageID(vm *blixardv1.VM) string {
	boot := vm.GetEffectiveSpec().GetBoot()
	if boot.GetProgram() == nil {
		return ""
	}

	for _, disk := range boot.GetDisks() {
		if disk.Name == bootspec.RootDisk {
			return "sha256:" + disk.GetSource().GetDigest()
		}
	}
	return ""
}

// Command returns the program of a VM and its arguments.
func Command(vm *blixardv1.VM) []string {
	spec := vm.GetEffectiveSpec()
	return slices.Concat(spec.GetBoot().GetProgram().GetArgv(), spec.GetProcess().GetArgv())
}

// Port is one published port.
type Port struct {
	Guest   string // such as 80/tcp
	Address string
	Host    uint32
}

// Ports returns the published ports of a VM, with one element for each port of a range.
func Ports(vm *blixardv1.VM) (ports []Port) {
	for _, nic := range vm.GetEffectiveSpec().GetInterfaces() {
		for _, forward := range nic.GetPorts() {
			for offset := range max(forward.Count, 1) {
				ports = append(ports, Port{
					Guest:   fmt.Sprintf("%d/%s", forward.GuestPort+offset, specfile.ProtocolName(forward.Protocol)),
					Address: cmp.Or(forward.Address, "0.0.0.0"),
					Host:    forward.HostPort + offset,
				})
			}
		}
	}
	return ports
}

// OpenPorts is Ports, but returns none for a VM that has ended, because other VMs may use them.
func OpenPorts(vm *blixardv1.VM) []Port {
	if HasEnded(vm) {
		return nil
	}
	return Ports(vm)
}

// PortsText returns the column PORTS of 'blixard ps'.
func PortsText(vm *blixardv1.VM) string {
	if HasEnded(vm) {
		return ""
	}

	var ports []string
	for _, nic := range vm.GetEffectiveSpec().GetInterfaces() {
		for _, forward := range nic.GetPorts() {
			host := specfile.FormatHostPorts(forward)
			if forward.Address == "" {
				host = "0.0.0.0:" + host
			}
			guest := specfile.FormatPorts(forward.GuestPort, forward.Count)
			ports = append(ports, fmt.Sprintf("%s->%s/%s", host, guest, specfile.ProtocolName(forward.Protocol)))
		}
	}
	return strings.Join(ports, ", ")
}

type mount struct {
	Type, Name, Source, Destination string
	RW                              bool
}

// mountsOf returns the volumes, the shares and the uploaded files of a VM.
func mountsOf(vm *blixardv1.VM) []mount {
	spec := vm.GetEffectiveSpec()
	mounts := []mount{} // in JSON, nil would be null
	for _, v := range spec.GetVolumes() {
		mounts = append(mounts, mount{Type: "volume", Name: v.Volume, Destination: v.MountPoint, RW: !v.ReadOnly})
	}
	for _, share := range spec.GetShares() {
		mounts = append(mounts, mount{Type: "bind", Source: share.Source, Destination: share.MountPoint, RW: !share.ReadOnly})
	}

	for _, path := range spec.GetBoot().GetProgram().GetFilePaths() {
		isListed := slices.ContainsFunc(mounts, func(m mount) bool { return m.Destination == path })
		if !isListed {
			mounts = append(mounts, mount{Type: "bind", Source: MountSources.Get(vm.Annotations, path), Destination: path})
		}
	}
	return mounts
}

// VMRow has the fields of 'blixard ps --format'. The name of a VM is also its id.
type VMRow struct {
	ID, Names, Image, Command, CreatedAt, RunningFor, State, Status, Ports, Labels, Mounts, Networks, Node string

	labels map[string]string // nil in the head
}

// VMHead is the head of a table of VMRow.
var VMHead = VMRow{
	ID:         "CONTAINER ID",
	Names:      "NAMES",
	Image:      "IMAGE",
	Command:    "COMMAND",
	CreatedAt:  "CREATED AT",
	RunningFor: "CREATED",
	State:      "STATE",
	Status:     "STATUS",
	Ports:      "PORTS",
	Labels:     "LABELS",
	Mounts:     "MOUNTS",
	Networks:   "NETWORKS",
	Node:       "NODE",
}

// Label returns the value of a label. In the head, the result is the key in capitals.
func (r VMRow) Label(key string) string {
	if r.labels == nil {
		return strings.ToUpper(key)
	}
	return r.labels[key]
}

const createdLayout = "2006-01-02 15:04:05 -0700 MST"

// NewVMRow returns the row of a VM. The command is shortened unless whole is set.
func NewVMRow(vm *blixardv1.VM, whole bool) VMRow {
	var mounts []string
	for _, m := range mountsOf(vm) {
		mounts = append(mounts, cmp.Or(m.Name, m.Source))
	}

	command := strings.Join(Command(vm), " ")
	if !whole {
		command = output.Shorten(command, 20)
	}

	labels := labelsOf(vm)
	return VMRow{
		ID:         vm.Name,
		Names:      vm.Name,
		Image:      imageName(vm),
		Command:    strconv.Quote(command),
		CreatedAt:  vm.CreateTime.AsTime().Local().Format(createdLayout),
		RunningFor: output.Age(vm.CreateTime) + " ago",
		State:      State(vm),
		Status:     Status(vm) + vmview.ProgramNote(vm),
		Ports:      PortsText(vm),
		Labels:     output.Labels(labels),
		Mounts:     strings.Join(mounts, ","),
		Networks:   strings.Join(networksOf(vm), ","),
		Node:       vm.GetStatus().GetNode(),
		labels:     labels,
	}
}
