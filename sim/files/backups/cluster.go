package backups

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/prototext"

	"github.com/blixard/blixard/core/cluster"
	corerecord "github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// This file plays the users and the host's reports, on a real state. The names are few, so that many have namesakes.

const project = "shop"

var (
	volumeNames = []string{"shop-data", "shop-logs"}
	vmNames     = []string{"shop-db", "shop-web"}
	images      = []string{"the first kernel", "the second kernel"}
	systems     = []string{"/nix/store/00000000000000000000000000000000-first", "/nix/store/11111111111111111111111111111111-second"}
)

func digestOf(image string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(image))) }

func exportOf(storePath string) string { return "the closure of " + storePath }

func (t *trial) apply(cmd *logv1.Command) *logv1.Response {
	index := t.state.Revision() + 1
	cmd.LoggedTime = index * uint64(time.Millisecond)
	cmd.WallTime = t.now(t.leader).UnixNano()
	if cmd.Tags != nil {
		cmd.RequestId = fmt.Sprintf("%d-%032[1]d", t.state.Revision())
	}
	return t.state.Apply(index, 1, cmd)
}

// do applies a command in the text format. The state may refuse it.
func (t *trial) do(format string, args ...any) *logv1.Response {
	cmd := &logv1.Command{}
	if err := prototext.Unmarshal(fmt.Appendf(nil, format, args...), cmd); err != nil {
		panic(err)
	}

	resp := t.apply(cmd)
	if refusal := resp.GetError(); refusal != nil {
		t.Tracef("the state refuses that: %s %s", refusal.Reason, refusal.Field)
	}
	return resp
}

func (t *trial) foundCluster() {
	t.state = cluster.New()
	t.do(`init { cluster_id: "c" generation: 1 settings { %v } node { name: "n1" address: "n1:1" server: true host: true max_cluster_version: %d } }`,
		corerecord.DefaultSettings(), cluster.MaxClusterVersion)
	t.do(`host_boot { node_id: %d boot_id: "boot" facts { capacity { vcpus: 64 memory_mib: 65536 disk_mib: 100000 }
		hypervisors { hypervisor: HYPERVISOR_QEMU } nix: true shares: true allow_paths: "/srv" } }`, cluster.FirstID)
	t.changeRetention()

	t.toggleVolume()
	for range t.Random.IntN(3) {
		t.toggleVM()
	}
}

// changeRetention also ends the session of the server that has the lock.
func (t *trial) changeRetention() {
	retention := chance.Pick(t.Random, "", "", "", "hours: 3", "daily: 2", "hours: 24 daily: 2 weekly: 2")
	t.Tracef("the retention is {%s}", retention)
	t.do(`enable_backups { settings { target: "/r" repository_id: "r" schedule: "hourly" retention { %s } } encrypted_credentials: "sealed" }`, retention)
}

// asDeployed precedes an operation that creates a resource of the project.
var asDeployed = fmt.Sprintf(`project: %q tags { annotations { key: %q value: "{}" } }`, project, vmspec.RecordAnnotation)

func (t *trial) toggleVolume() {
	name := chance.Pick(t.Random, volumeNames...)
	if t.state.Volume(name) != nil {
		t.Trace("a user deletes " + name)
		t.do(`delete_volume { name: %q }`, name)
	} else {
		t.Trace("a user creates " + name)
		t.do(`%s create_volume { name: %q host: "n1" spec { size_mib: 1 } }`, asDeployed, name)
	}
	t.settle()
}

func (t *trial) toggleVM() {
	position := t.Random.IntN(len(vmNames))
	name := vmNames[position]
	defer t.settle()
	if t.state.VM(name) != nil {
		t.Trace("a user deletes " + name)
		t.do(`delete_vm { name: %q }`, name)
		return
	}

	image := chance.Pick(t.Random, images...)
	t.do(`announce_artifact { digest: %q size: %d node_id: %d }`, digestOf(image), len(image), cluster.FirstID)
	disk := chance.Pick(t.Random, "", `disks { name: "root" size_bytes: 0x1000000 }`)
	spec := fmt.Sprintf(`boot { kernel { digest: %q size_bytes: %d } %s }`, digestOf(image), len(image), disk)

	if volume := volumeNames[position]; t.state.Volume(volume) != nil && t.Random.IntN(2) == 0 {
		spec += fmt.Sprintf(` volumes { volume: %q }`, volume)
	}

	mountPoint := ""
	if t.Random.IntN(3) == 0 {
		spec = `nixos {}`
		mountPoint = "/share"
	}
	if path := chance.Pick(t.Random, "", "/srv/"+name, "/srv/both"); path != "" {
		spec += fmt.Sprintf(` shares { tag: "a" source: %q mount_point: %q }`, path, mountPoint)
	}

	t.Tracef("a user creates %s: %s", name, spec)
	t.do(`%s create_vm { name: %q share_node_id: %d spec { interfaces { network: "none" } %s } }`, asDeployed, name, cluster.FirstID, spec)
}

// settle lets the host report that it has done all that the state wants.
func (t *trial) settle() {
	for range 2 { // the disks of a VM are deleted after the VM
		host := t.state.Node(cluster.FirstID).Host
		report := &logv1.HostReportOp{NodeId: cluster.FirstID, BootId: host.BootId, Epoch: host.Epoch}
		t.state.VMs("", func(vm *logv1.VM) bool {
			if vm.Placement != nil && (vm.Deleting || vm.Status.GetSpecGeneration() == 0) {
				report.Observations = append(report.Observations, t.observe(vm, host.Sequence+1+uint64(len(report.Observations))))
			}
			return true
		})

		revision, desired := t.state.DesiredVolumes(cluster.FirstID)
		inventory := &logv1.VolumeInventory{Revision: revision, Sequence: host.VolumeSequence + 1}
		for _, wanted := range slices.DeleteFunc(slices.Clone(desired), (*logv1.DesiredVolume).GetRemove) {
			volume := t.state.VolumeByUID(wanted.Uid)
			inventory.Volumes = append(inventory.Volumes, &logv1.VolumeReport{Uid: volume.Uid, Name: volume.Name, SizeMib: volume.Spec.SizeMib, CopyId: volume.CopyId})
		}
		report.Volumes = t.state.UnrecordedVolumes(cluster.FirstID, inventory)
		t.apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
	}
}

func (t *trial) observe(vm *logv1.VM, sequence uint64) *logv1.Observation {
	observation := &logv1.Observation{
		Uid:                vm.Uid,
		Incarnation:        vm.Placement.Incarnation,
		Sequence:           sequence,
		Attempt:            1,
		Phase:              logv1.Phase_PHASE_RUNNING,
		Removed:            vm.Deleting,
		SpecGeneration:     vm.SpecGeneration,
		AssignmentRevision: vm.AssignmentRevision,
		Lease:              vm.Placement.TargetLease,
		LeaseMs:            vm.Placement.TargetLeaseMs,
	}
	if vmspec.NixBuilt(vm.Spec) && !vm.Deleting {
		observation.BuiltGeneration = vm.SpecGeneration
		observation.Runner = &logv1.Runner{StorePath: chance.Pick(t.Random, systems...)}
	}
	return observation
}

func isShare(uid string) bool { return strings.HasPrefix(uid, "share-") }
