// Package rehearse tries commands on a copy of the cluster's state. The copy runs the same Apply as the
// leader, so a forecast follows the rules of the real placement.
package rehearse

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Rehearsal is a private copy of the state, with the effects of the commands that were tried.
type Rehearsal struct {
	state   *cluster.State
	changed []string // the VMs of the commands since the last Complete
}

// New returns a rehearsal that begins with a frozen state, and never changes that state.
func New(frozen *cluster.State) *Rehearsal { return &Rehearsal{state: frozen.Fork()} }

func (r *Rehearsal) apply(cmd *logv1.Command) *logv1.Response {
	return r.state.Apply(r.state.Revision()+1, r.state.Meta().GetAppliedTerm(), cmd)
}

// Outcome is the result of a command for its VM. At most one of Node, NoHost and Refusal is set.
type Outcome struct {
	// Node is the name of the VM's host.
	Node string
	// NoHost is why the VM waits for a host.
	NoHost string
	// HostLacksDiskFiles is set with NoHost if a host can't keep the copies of the VM.
	HostLacksDiskFiles bool
	// Refusal is the error of a refused command.
	Refusal *logv1.Error
}

// Try applies a command that creates, changes or deletes a VM, after all earlier ones. A deletion is completed at once.
// The rehearsal retains parts of cmd.
func (r *Rehearsal) Try(cmd *logv1.Command) Outcome {
	resp := r.apply(cmd)
	if resp.Error != nil {
		return Outcome{Refusal: resp.Error}
	}

	name := resp.GetVm().GetName()
	r.changed = append(r.changed, name)
	if cmd.GetDeleteVm() != nil {
		r.state.AssumeDone(name)
	}

	vm := r.state.VM(name)
	if vm == nil || !record.NeedsHost(vm) {
		return Outcome{Node: vm.GetPlacement().GetNode()}
	}
	return Outcome{NoHost: WhyNoHost(r.state, vm), HostLacksDiskFiles: r.hasObstacle(vm, schedule.DiskFiles)}
}

// Complete assumes that the hosts have carried out the commands so far, and that the servers have fetched their files.
func (r *Rehearsal) Complete() {
	for _, name := range r.changed {
		r.state.AssumeDone(name)
		r.replicateFiles(r.state.VM(name))
	}
	r.changed = nil
}

// replicateFiles gives the responding servers the files of a VM, which may be nil.
func (r *Rehearsal) replicateFiles(vm *logv1.VM) {
	servers := slices.Collect(r.state.Servers)
	for _, file := range record.InputArtifacts(vm.GetSpec(), vm.GetPins()) {
		stored := r.state.Artifact(file.Digest)
		hasSource := slices.ContainsFunc(stored.GetNodes(), func(id uint64) bool { return record.Responds(r.state.Node(id)) })
		for _, server := range servers {
			if hasSource && record.Responds(server) && !slices.Contains(stored.Nodes, server.Id) {
				op := &logv1.AnnounceArtifactOp{Digest: stored.Digest, Size: stored.Size, NodeId: server.Id}
				r.apply(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: op}})
			}
		}
	}
}

// HostLosses returns the forecast for the loss of each host that has one of some VMs, and the baseline's absent nodes.
func (r *Rehearsal) HostLosses(names []string) (losses []*Loss, absent []string) {
	baseline := NewBaseline(r.state.ReadOnlyCopy())
	isTried := map[uint64]bool{}
	for _, name := range names {
		host := baseline.state.Node(baseline.state.VM(name).GetPlacement().GetNodeId())
		if host != nil && !isTried[host.Id] {
			isTried[host.Id] = true
			losses = append(losses, baseline.Lose(host))
		}
	}
	return losses, baseline.Absent
}

// Ties returns what ties a VM to its host after the commands so far. refused is a spec that the VM could not get, or nil.
// The ties of that spec show what would have to change.
func (r *Rehearsal) Ties(name string, refused *blixardv1.VMSpec) []*blixardv1.HostTie {
	vm := r.state.VM(name)
	if refused == nil && vm == nil {
		return nil
	}
	if refused == nil {
		return r.state.Ties(vm)
	}

	// A spec with other mistakes than a wish that its ties prevent may be of any size.
	probe := logv1.Shallow(refused)
	probe.Copies = 0
	probe.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	if vmspec.ValidateVM(name, probe) != nil {
		return nil
	}

	tried := &logv1.VM{Name: name}
	if vm != nil {
		tried = logv1.Shallow(vm)
		tried.Runner = nil
	}
	tried.Spec = logv1.Shallow(refused)
	tried.Spec.Copies = vm.GetSpec().GetCopies()
	return r.state.Ties(tried)
}

// hasObstacle reports whether an obstacle of a kind keeps an unplaced VM off any host.
func (r *Rehearsal) hasObstacle(vm *logv1.VM, kind schedule.Kind) bool {
	for _, obstacles := range r.state.Obstacles(vm) {
		if slices.ContainsFunc(obstacles, func(o schedule.Obstacle) bool { return o.Kind == kind }) {
			return true
		}
	}
	return false
}

// maxHosts is the number of hosts whose obstacles an Outcome lists.
const maxHosts = 3

// WhyNoHost returns the obstacles of the first hosts for an unplaced VM, or its status if that has the reason.
func WhyNoHost(state *cluster.State, vm *logv1.VM) string {
	status := text.Sentence(vm.GetStatus().GetMessage())
	if vocab.ReasonOf(vm.GetStatus()) != vocab.NoHostFits {
		return status
	}

	explanation, _ := state.Explain(vm.Name, maxHosts+1) // the VM exists
	var hosts []string
	for _, v := range explanation.Verdicts {
		if !v.Fits {
			hosts = append(hosts, v.Node+" "+strings.Join(v.Reasons, ", "))
		}
	}

	switch {
	case len(hosts) == 0:
		return explanation.Summary
	case len(hosts) > maxHosts:
		return strings.Join(hosts[:maxHosts], "; ") + "; and others"
	}
	return strings.Join(hosts, "; ")
}

// AssumeImages adds the files, the container image and the kernel that a spec requires and the cluster lacks.
// Try reports what is wrong with the spec, so the answers here are dropped.
func (r *Rehearsal) AssumeImages(spec *blixardv1.VMSpec) {
	if vmspec.CheckPodSize(spec) != nil {
		return
	}

	for _, file := range record.SpecArtifacts(spec) {
		r.announce(file)
	}

	for _, container := range bootspec.Containers(spec) {
		if image := container.Spec.GetImage(); image != nil {
			r.assumeContainer(image)
		}
	}
}

func (r *Rehearsal) assumeContainer(container *blixardv1.ContainerImage) {
	for _, file := range container.Files {
		r.announce(file.Source)
	}

	const assumedBytes = 1 << 20
	empty := &blixardv1.ImageRef{Digest: strings.Repeat("0", 64), SizeBytes: assumedBytes}
	r.announce(empty)
	if len(r.state.Kernels()) == 0 {
		kernel := &logv1.GuestKernel{Version: "6.0", Kernel: empty, Initrd: empty}
		r.apply(&logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: &logv1.SetKernelOp{Kernel: kernel}}})
	}

	reference, _ := vmspec.ImageReference("", container.Reference)
	if r.state.Image(reference) != nil {
		return
	}

	// The revision gives each assumed image a digest of its own. A pod names its disks by the first digits.
	image := &blixardv1.ImageRef{Digest: fmt.Sprintf("%012x%052x", r.state.Revision(), 0), SizeBytes: assumedBytes}
	r.announce(image)
	op := &logv1.AddContainerOp{
		Digest:    image.Digest,
		Container: &logv1.ContainerConfig{References: []string{reference}, Command: []string{"/unknown"}},
	}
	r.apply(&logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: op}})
}

// announce records that the first responding node has a file.
func (r *Rehearsal) announce(file *blixardv1.ImageRef) {
	for node := range r.state.Nodes {
		if !record.Responds(node) {
			continue
		}
		op := &logv1.AnnounceArtifactOp{Digest: file.GetDigest(), Size: file.GetSizeBytes(), NodeId: node.Id}
		r.apply(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: op}})
		return
	}
}
