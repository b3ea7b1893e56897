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
	policy := vm.GetEffectiveSpec().GetRestartPolicy()
	switch vm.GetStatus().GetPhase() {
	case blixardv1.VMPhase_VM_PHASE_STOPPED:
		return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_STOPPED || vm.Status.Finished // a drain or a move also stops a VM
	case blixardv1.VMPhase_VM_PHASE_FAILED:
		return policy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER || vm.Status.Finished
	}
	return false
}

// State returns the state of a VM with Docker's words.
func State(vm *blixardv1.VM) string {
	switch st := vm.GetStatus(); {
	case st.GetPhase() == blixardv1.VMPhase_VM_PHASE_DELETING:
		return "removing"
	case st.GetPhase() == blixardv1.VMPhase_VM_PHASE_PAUSED:
		return "paused"
	case st.GetPhase() == blixardv1.VMPhase_VM_PHASE_UNREACHABLE:
		return "dead"
	case st.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING, st.GetPhase() == blixardv1.VMPhase_VM_PHASE_STOPPING:
		return "running"
	case st.GetStartCount() == 0:
		return "created"
	case HasEnded(vm):
		return "exited"
	}
	return "restarting"
}

// Status returns the column STATUS of 'blixard ps'.
func Status(vm *blixardv1.VM) string {
	st := vm.GetStatus()
	switch {
	case HasEnded(vm) && st.ExitCode != nil && st.Finished && st.ChangeTime != nil: // any report of the host changes the time of other VMs
		return fmt.Sprintf("Exited (%d) %s ago", st.GetExitCode(), output.Age(st.ChangeTime))
	case HasEnded(vm) && st.ExitCode != nil:
		return fmt.Sprintf("Exited (%d)", st.GetExitCode())
	case vocab.ReasonOf(st) == vocab.Created:
		return "Created"
	case st.ExitCode != nil:
		return fmt.Sprintf("Restarting (%d)", st.GetExitCode())
	case st.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING && vmview.BootReason(vm) == "":
		return "Up"
	case st.GetPhase() == blixardv1.VMPhase_VM_PHASE_PAUSED:
		return "Up (Paused)"
	default:
		return vmview.Phase(vm)
	}
}

// healthOf returns Docker's word for the health of a VM, or "" without a check.
func healthOf(vm *blixardv1.VM) string {
	if vm.GetStatus().GetHealth() == blixardv1.HealthState_HEALTH_STATE_UNSPECIFIED {
		return ""
	}
	return strings.Replace(output.KebabCase(vm.GetStatus().GetHealth().String(), "HEALTH_STATE_"), "unknown", "starting", 1)
}

func networksOf(vm *blixardv1.VM) (names []string) {
	for _, i := range vm.GetStatus().GetInterfaces() {
		names = append(names, i.Network)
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
	for _, d := range boot.GetDisks() {
		if boot.Program != nil && d.Name == bootspec.RootDisk {
			return "sha256:" + d.GetSource().GetDigest()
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
	for _, i := range vm.GetEffectiveSpec().GetInterfaces() {
		for _, p := range i.GetPorts() {
			for n := range max(p.Count, 1) {
				ports = append(ports, Port{fmt.Sprintf("%d/%s", p.GuestPort+n, specfile.ProtocolName(p.Protocol)),
					cmp.Or(p.Address, "0.0.0.0"), p.HostPort + n})
			}
		}
	}
	return ports
}

// PortsText returns the column PORTS of 'blixard ps'.
func PortsText(vm *blixardv1.VM) string {
	if HasEnded(vm) {
		return ""
	}
	var ports []string
	for _, i := range vm.GetEffectiveSpec().GetInterfaces() {
		for _, p := range i.GetPorts() {
			host := specfile.FormatHostPorts(p)
			if p.Address == "" {
				host = "0.0.0.0:" + host
			}
			ports = append(ports, fmt.Sprintf("%s->%s/%s", host, specfile.FormatPorts(p.GuestPort, p.Count), specfile.ProtocolName(p.Protocol)))
		}
	}
	return strings.Join(ports, ", ")
}

type mount struct {
	Type, Name, Source, Destination string
	RW                              bool
}

func mountsOf(vm *blixardv1.VM) []mount {
	mounts := []mount{}
	for _, v := range vm.GetEffectiveSpec().GetVolumes() {
		mounts = append(mounts, mount{Type: "volume", Name: v.Volume, Destination: v.MountPoint, RW: !v.ReadOnly})
	}
	for _, s := range vm.GetEffectiveSpec().GetShares() {
		mounts = append(mounts, mount{Type: "bind", Source: s.Source, Destination: s.MountPoint, RW: !s.ReadOnly})
	}
	for _, path := range vm.GetEffectiveSpec().GetBoot().GetProgram().GetFilePaths() {
		if !slices.ContainsFunc(mounts, func(m mount) bool { return m.Destination == path }) {
			mounts = append(mounts, mount{Type: "bind", Source: Sources(vm.Annotations)[path], Destination: path})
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
var VMHead = VMRow{"CONTAINER ID", "NAMES", "IMAGE", "COMMAND", "CREATED AT", "CREATED", "STATE", "STATUS", "PORTS",
	"LABELS", "MOUNTS", "NETWORKS", "NODE", nil}

// Label returns the value of a label.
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
	return VMRow{
		ID: vm.Name, Names: vm.Name, Image: imageName(vm), Command: strconv.Quote(command),
		CreatedAt: vm.CreateTime.AsTime().Local().Format(createdLayout), RunningFor: output.Age(vm.CreateTime) + " ago",
		State: State(vm), Status: Status(vm) + vmview.ProgramNote(vm), Ports: PortsText(vm), Labels: output.Labels(labelsOf(vm)), labels: labelsOf(vm),
		Mounts: strings.Join(mounts, ","), Networks: strings.Join(networksOf(vm), ","), Node: vm.GetStatus().GetNode(),
	}
}

// OpenPorts is Ports, but returns none for a VM that has ended, because other VMs may use them.
func OpenPorts(vm *blixardv1.VM) []Port {
	if HasEnded(vm) {
		return nil
	}
	return Ports(vm)
}
