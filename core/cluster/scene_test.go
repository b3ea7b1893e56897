package cluster

import (
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	vmPending     = logv1.Phase_PHASE_PENDING
	vmStarting    = logv1.Phase_PHASE_STARTING
	vmRunning     = logv1.Phase_PHASE_RUNNING
	vmPaused      = logv1.Phase_PHASE_PAUSED
	vmStopping    = logv1.Phase_PHASE_STOPPING
	vmStopped     = logv1.Phase_PHASE_STOPPED
	vmFailed      = logv1.Phase_PHASE_FAILED
	vmUnreachable = logv1.Phase_PHASE_UNREACHABLE
	vmDeleting    = logv1.Phase_PHASE_DELETING

	leaseNone  = logv1.LeaseClass_LEASE_CLASS_NONE
	leaseLong  = logv1.LeaseClass_LEASE_CLASS_LONG
	leaseShort = logv1.LeaseClass_LEASE_CLASS_SHORT

	epochActive     = logv1.EpochState_EPOCH_STATE_ACTIVE
	epochFenced     = logv1.EpochState_EPOCH_STATE_FENCED
	epochFencedLong = logv1.EpochState_EPOCH_STATE_FENCED_LONG
	epochOff        = logv1.EpochState_EPOCH_STATE_OFF

	kindQEMU        = logv1.Hypervisor_HYPERVISOR_QEMU
	kindFirecracker = logv1.Hypervisor_HYPERVISOR_FIRECRACKER
)

// scene is a fixture that also acts as the hosts and the leader.
type scene struct{ fixture }

func newScene(t *testing.T, hosts ...string) scene {
	s := scene{newFixture(t, hosts...)}
	s.known.prompt = true
	return s
}

// webScene returns the hosts ant and bee. The VM web runs on ant.
func webScene(t *testing.T, spec *logv1.VMSpec) scene {
	s := newScene(t, "ant", "bee")
	s.runVM("web", spec)
	return s
}

// fork returns an independent copy of the scene.
func (s scene) fork() scene {
	d := *s.driver
	d.State = s.Freeze()
	d.trackChanges = true
	return scene{fixture{&d, s.t}}
}

// edited returns a copy of m with other values in some fields.
func edited[M proto.Message](m M, changes ...fields) M {
	m = proto.CloneOf(m)
	for _, change := range changes {
		for _, path := range slices.Sorted(maps.Keys(change)) {
			field := reflect.ValueOf(m)
			for name := range strings.SplitSeq(path, ".") {
				if i, err := strconv.Atoi(name); err == nil {
					field = field.Index(i)
					continue
				}
				if field.IsNil() {
					field.Set(reflect.New(field.Type().Elem()))
				}
				field = field.Elem().FieldByName(name)
			}
			if field.SetZero(); change[path] != nil {
				field.Set(reflect.ValueOf(change[path]).Convert(field.Type()))
			}
		}
	}
	return m
}

// editVM changes a record without an entry, for tables of conditions that take many steps to reach.
func (s scene) editVM(name string, change fields) {
	s.known.tampered = true
	s.lastTx().putRecord(vmKey(name), edited(s.VM(name), change))
}

// editNode is like editVM.
func (s scene) editNode(name string, change fields) {
	s.known.tampered = true
	s.lastTx().putRecord(nodeKey(s.id(name)), edited(s.NodeByName(name), change))
}

// statelessSpec returns an image with 3 vCPUs, 300 MiB of memory and a read-only disk of 70 MiB.
func statelessSpec(changes ...fields) *logv1.VMSpec {
	spec := edited(imageSpec(), fields{"Vcpus": 3, "MemoryMib": 300})
	spec.GetImage().Disks = []*logv1.Disk{{Name: "base", Source: aKernel, SizeMib: 70, ReadOnly: true}}
	return edited(spec, changes...)
}

// statefulSpec adds the writable disks data and logs to statelessSpec, for 100 MiB in all.
func statefulSpec(changes ...fields) *logv1.VMSpec {
	spec := statelessSpec(changes...)
	spec.GetImage().Disks = append(spec.GetImage().Disks, &logv1.Disk{Name: "data", SizeMib: 20}, &logv1.Disk{Name: "logs", SizeMib: 10})
	return spec
}

// systemSpec returns a NixOS system under QEMU, with a volume of 40 MiB at each path.
func systemSpec(paths ...string) *logv1.VMSpec {
	spec := edited(inlineSpec("{ }", 600), fields{"Vcpus": 3, "Hypervisor": kindQEMU})
	for _, path := range paths {
		spec.GetNixos().Volumes = append(spec.GetNixos().Volumes, &logv1.Volume{Kind: &logv1.Volume_Data{Data: &logv1.DataVolume{Path: path, SizeMib: 40}}})
	}
	return spec
}

func onlyOn(host string) fields { return fields{"Require": map[string]string{"host": host}} }

// flakeWithPorts returns a flake under QEMU that has microvm.forwardPorts.
func flakeWithPorts(vcpus uint32, memoryMiB, diskMiB uint64, ports ...uint32) *logv1.VMSpec {
	config := &logv1.MicrovmConfig{Hypervisor: kindQEMU, Vcpus: vcpus, MemoryMib: memoryMiB, DiskMib: diskMiB, HasInterfaces: true}
	for _, p := range ports {
		config.Ports = append(config.Ports, &logv1.PortForward{HostPort: p, GuestPort: 80})
	}
	flake := &logv1.Flake{From: &logv1.Flake_Ref{Ref: "github:me/infra"}, Config: config}
	spec := &logv1.VMSpec{Source: &logv1.VMSpec_Flake{Flake: flake}}
	if diskMiB == 0 {
		spec.OnHostLoss = replace
	}
	return spec
}

// forwardingSpec returns such a flake with 3 vCPUs, 300 MiB of memory and no disk.
func forwardingSpec(ports ...uint32) *logv1.VMSpec { return flakeWithPorts(3, 300, 0, ports...) }

func clauses(list ...string) string { return strings.Join(list, "; ") }

func (s scene) id(node string) uint64 { return s.NodeByName(node).Id }

func (s scene) since(host string) string { return record.DescribeSilence(s.NodeByName(host)) }

// addVM creates a VM. As for a container image, the written spec does not describe what runs.
func (s scene) addVM(name string, spec *logv1.VMSpec) *logv1.VM {
	s.t.Helper()
	vm := edited(s.accept(createCmd(name, spec)).GetVm(), fields{"WrittenSpec": &logv1.VMSpec{}})
	s.lastTx().putRecord(vmKey(name), vm)
	return vm
}

func (s scene) runVM(name string, spec *logv1.VMSpec) {
	s.t.Helper()
	s.addVM(name, spec)
	s.observe(name)
}

func (s scene) reportOf(host string, list ...*logv1.Observation) *logv1.HostReportOp {
	n := s.NodeByName(host)
	for i, o := range list {
		o.Sequence = n.Host.Sequence + 11 + uint64(i)
	}
	return &logv1.HostReportOp{NodeId: n.Id, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Observations: list}
}

func diskUIDs(vm *logv1.VM) (list []string) {
	for _, d := range vm.Disks {
		list = append(list, d.Uid)
	}
	return list
}

// observe reports that attempt 4 of a VM runs as assigned, with all its disks.
func (s scene) observe(name string, changes ...fields) {
	vm := s.VM(name)
	o := observationOf(vm, vmRunning)
	o.Attempt, o.SpecGeneration, o.BuiltGeneration, o.Disks = 4, vm.SpecGeneration, vm.SpecGeneration, diskUIDs(vm)
	if vmspec.NixBuilt(vm.Spec) {
		o.Runner = &logv1.Runner{StorePath: "/nix/store/" + name, Hypervisor: kindQEMU}
	}
	s.apply(s.reportOf(vm.Placement.Node, edited(o, changes...)))
}

// observeOther reports the standby placement of a VM.
func (s scene) observeOther(name string, changes ...fields) {
	node, o := s.sideObservation(s.VM(name), false)
	s.apply(s.reportOf(s.Node(node).Name, edited(o, changes...)))
}

var asRemoved = fields{"Removed": true}

func (s scene) changeFacts(host string, change fields) {
	s.apply(edited(s.reportOf(host), fields{"Facts": edited(s.NodeByName(host).Host.Facts, change)}))
}

func (s scene) bootOf(host, boot string, machine ...string) *logv1.HostBootOp {
	n := s.NodeByName(host)
	return &logv1.HostBootOp{NodeId: n.Id, BootId: boot, Epoch: n.Host.Epoch, Facts: edited(n.Host.Facts, fields{"MachineIds": machine})}
}

func (s scene) suspect(host string, suspect bool) {
	s.apply(&logv1.SuspectOp{NodeId: s.id(host), Epoch: s.NodeByName(host).Host.Epoch, Suspect: suspect})
}

// fenceOf returns the fence that leads to an epoch state, after exactly its window.
func (s scene) fenceOf(host string, to logv1.EpochState) *logv1.FenceOp {
	n := s.NodeByName(host)
	op := &logv1.FenceOp{NodeId: n.Id, Epoch: n.Host.Epoch, Term: s.term, Long: to == epochFencedLong, Off: to == epochOff}
	if !op.Off {
		op.WaitedNs = s.WindowOf(n, op.Long)
	}
	return op
}

func (s scene) fence(host string, states ...logv1.EpochState) {
	for _, to := range states {
		if to == epochOff {
			s.suspect(host, true)
			s.accept(&logv1.ConfirmOffOp{Name: host})
		}
		s.apply(s.fenceOf(host, to))
	}
}

func (s scene) loseHost(host string) {
	s.t.Helper()
	s.suspect(host, true)
	s.accept(&logv1.RemoveNodeOp{Name: host, Lost: true})
}

func (s scene) assigned(host, vm string) *logv1.Assignment {
	_, list := s.Assignments(s.id(host), 0)
	for _, a := range list {
		if a.Name == vm {
			return a
		}
	}
	return nil
}

func (s scene) wantVM(name string, want fields) {
	s.t.Helper()
	wantFields(s.t, s.VM(name), want)
}

func (s scene) wantNode(name string, want fields) {
	s.t.Helper()
	wantFields(s.t, s.NodeByName(name), want)
}

// wantHost checks where a VM is placed; "" stands for nowhere.
func (s scene) wantHost(vm, host string) {
	s.t.Helper()
	wantEqual(s.t, s.VM(vm).Placement.GetNode(), host)
}

// wantStatus checks the status that the last entry has given to a VM.
func (s scene) wantStatus(vm string, phase logv1.Phase, reason, message string) {
	s.t.Helper()
	s.wantVM(vm, fields{"Status.Phase": phase, "Status.Reason": reason, "Status.Message": message, "Status.ChangeTime": s.wallTime()})
}

func (s scene) wantSummary(vm string, want ...string) {
	s.t.Helper()
	e, _ := s.Explain(vm, 0)
	wantEqual(s.t, e.GetSummary(), text.Sentence(clauses(want...)))
}
