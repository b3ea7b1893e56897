package check

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/client/public"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/seed/clock"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/frontend"
	"github.com/blixard/blixard/sim/world/newest"
)

// Clients mostly act as admins, and read only VMs. So the checker also calls the API itself, with each kind of caller,
// method and option. These calls go to a copy of the leader's state, and don't change the run.

// stepsPerAPITrial is the average distance between two trials, in steps in which a leader applies entries.
const stepsPerAPITrial = 20

// An apiTrial is a caller at a leader for which no time passes.
type apiTrial struct {
	*apiChecker
	node   frontend.Moment
	caller frontend.Call
}

func (ck *apiChecker) maybeTry(daemon *world.Daemon) {
	if ck.skipsCostly {
		return
	}

	// A trial is slower in a large state, so trials are rarer there.
	if daemon.Node.Leads() == 0 || ck.rand.IntN(stepsPerAPITrial+len(ck.Newest.VMs)/2) != 0 {
		return
	}
	state := daemon.Node.View()
	status := daemon.Node.Status()
	if state.Member(status.Identity.Key) == nil {
		return
	}

	t := &apiTrial{apiChecker: ck, node: frontend.Moment{Self: status, Local: state, Current: state}}
	t.drawCaller()
	t.tryGate()
	switch draw := ck.rand.IntN(20); {
	case draw == 0:
		t.tryBatch()
	case draw < 3:
		t.tryVariables()
	case draw == 3:
		t.node.Current = nil // the leader has lost its quorum
		t.tryPages(t.drawRead())
	case draw < 12:
		t.tryChange()
	default:
		t.tryPages(t.drawRead())
	}
}

// drawCaller chooses a local user, a node, a stranger, or a new token with any role.
func (t *apiTrial) drawCaller() {
	r := t.rand
	switch r.IntN(12) {
	case 0:
		t.caller.Credential = &logv1.Credential{Key: chance.Pick(r, t.Members...).Key, LocalUser: chance.Pick(r, "", "0")}
	case 1:
		t.caller.Credential = &logv1.Credential{Key: chance.Pick(r, "", "stranger"), Token: pickRecord(r, slices.Values(t.node.Current.Tokens())).GetHash()}
	case 2, 3:
		t.caller.IsLocal = true
		t.caller.Credential = &logv1.Credential{Key: t.node.Self.Identity.Key, LocalUser: "1000", Owner: toss(r)}
	case 4, 5, 6, 7:
		t.caller.Credential = &logv1.Credential{Key: t.node.Self.Identity.Key}
	default:
		role := chance.Pick(r, logv1.Role_ROLE_VIEWER, logv1.Role_ROLE_OPERATOR, logv1.Role_ROLE_EDITOR)
		token := &logv1.CreateTokenOp{Hash: "trial", Name: "trial", Kind: apiToken, Role: role, LifetimeMs: 60_000}
		create := client.NewOperation(token).Command
		create.WallTime = clock.Epoch + t.Now
		if r.IntN(20) == 0 { // the cluster has been off since then
			create.WallTime -= int64(time.Hour)
		}
		t.node.Ask(core.Request{Command: create})
		t.caller.Credential = &logv1.Credential{Token: token.Hash}
	}

	// The gate admits some local calls without reading a state.
	t.caller.Gate.State = t.node.Current
}

// tryGate asks the gate about some methods, including those whose handlers can't run here.
func (t *apiTrial) tryGate() {
	const methodsPerTrial = 8
	for range methodsPerTrial {
		call := t.caller
		call.Request = chance.Pick(t.rand, frontend.Methods...).NewRequest()
		t.TrialAPI().Admit(&t.node, &call)
		t.checkAdmission(&call)
	}
}

// send serves a request. Each call begins with the same state.
func (t *apiTrial) send(request proto.Message, meant *logv1.Command) *frontend.Call {
	node := t.node
	call := t.caller
	call.Request = request
	call.Meant = meant
	t.TrialAPI().Serve(&node, &call)
	return &call
}

func (t *apiTrial) state() *cluster.State { return t.node.Local }

func (t *apiTrial) newRequestID() string {
	return fmt.Sprintf("%d-%032x", t.state().Revision(), t.rand.Uint64())
}

// sometimes returns a value in a third of the cases, and otherwise the zero value.
func sometimes[T any](r *rand.Rand, value T) (zero T) { return chance.Pick(r, value, zero, zero) }

// drawChange returns a change of an existing resource, or one with random fields.
func (t *apiTrial) drawChange() *frontend.Call {
	r := t.rand
	for {
		var cmd *logv1.Command
		if r.IntN(3) == 0 {
			cmd = client.NewOperation(drawOp(r, t.state())).Command
		} else {
			cmd = t.drawCommand()
		}

		cmd.RequestId = t.newRequestID()
		if toss(r) {
			cmd.IfUid = sometimes(r, "1-1")
			cmd.IfRevision = sometimes(r, t.state().Revision())
			cmd.IfSession = sometimes(r, uint64(1))
			cmd.Session = sometimes(r, uint64(2))
			cmd.Project = sometimes(r, "lab")
		}
		if call, _ := public.CallFor(cmd); call != nil {
			return call
		}
	}
}

func (t *apiTrial) tryChange() {
	change := t.drawChange()
	t.checkCall(t.send(change.Request, change.Meant), t.state)

	// Some operations have no dry run in the log, so their handlers must submit nothing for one.
	_, hasDryRun := newest.OpOf(change.Meant).(interface{ GetValidateOnly() bool })
	if hasDryRun || !public.Set(change.Request, "validate_only", true) {
		return
	}
	for _, cmd := range t.send(change.Request, change.Meant).Commands {
		if !cmd.GetUpdateVm().GetValidateOnly() {
			t.fail(SubmitsRequest, change, fmt.Sprint("the dry run submits ", cmd))
		}
	}
}

// tryBatch sends a batch twice. Each of its requests must have an id of its own, and the same one both times.
func (t *apiTrial) tryBatch() {
	batch := &blixardv1.BatchCreateVMsRequest{RequestId: t.newRequestID()}
	for _, name := range []string{"trial-a", "trial-b"} {
		batch.Requests = append(batch.Requests, &blixardv1.CreateVMRequest{Name: name, Spec: client.PlainVM()})
	}
	first := t.send(batch, nil)
	if !first.IsAdmitted {
		return
	}

	second := t.send(batch, nil)
	isRepeated := slices.EqualFunc(first.Commands, second.Commands, func(a, b *logv1.Command) bool { return logv1.Equal(a, b) })
	if !isRepeated || len(first.Commands) != len(batch.Requests) || first.Commands[0].RequestId == first.Commands[1].RequestId {
		t.fail(SubmitsRequest, first, fmt.Sprintf("the commands are %v, and then %v", first.Commands, second.Commands))
		return
	}

	answer, _ := first.Answer.(*blixardv1.BatchCreateVMsResponse)
	for i, result := range answer.GetResults() {
		if result.Vm.GetUid() != first.Responses[i].GetVm().GetUid() {
			t.fail(AnswersTruly, first, fmt.Sprintf("the result %d is %v", i, result))
		}
	}
}

// tryVariables creates a VM with a password, which few specs of clients have, and reads that VM.
func (t *apiTrial) tryVariables() {
	spec := client.PlainVM()
	spec.GetProcess().Env = map[string]string{"PASSWORD": "secret"}
	create := client.NewOperation(&logv1.CreateVMOp{Name: "a-trial", Spec: spec}).Command // first in each list
	create.Project = chance.Pick(t.rand, "", "a")

	if vm := t.node.Ask(core.Request{Command: create}).Response.GetVm(); vm != nil {
		t.tryPages(t.drawReadOf(vm))
	}
}

// tryPages sends a read, and follows the first few pages of a list.
func (t *apiTrial) tryPages(request proto.Message) {
	const maxPages = 3
	public.Set(request, "stale", toss(t.rand))
	public.Set(request, "page_size", 1+t.rand.Uint32N(4))
	call := t.send(request, nil)
	t.checkCall(call, t.state)

	rest, _ := requestedList(t.state(), request)
	rest = selectable(call, rest)
	for page := 1; page < maxPages && nextPageOf(call.Answer) != "" && !t.IsOver(); page++ {
		rest = rest[itemsOf(call.Answer).Len():]
		public.Set(request, "page_token", nextPageOf(call.Answer))
		call = t.send(request, nil)
		t.checkCall(call, t.state)
		t.checkPage(call, rest)
	}
}

// drawRead returns a read whose names and filters mostly come from existing records.
func (t *apiTrial) drawRead() proto.Message {
	r := t.rand
	state := t.state()
	for node := range state.Nodes {
		if node.Host.GetSuspect() && r.IntN(3) == 0 { // few entries are applied in this phase
			return &blixardv1.GetNodeRequest{Name: node.Name}
		}
	}
	if vm := pickRecord(r, shownVMs(state)); vm != nil && toss(r) {
		return t.drawReadOf(vm)
	}

	const absent = "absent"
	node := pickRecord(r, state.Nodes)
	volume := pickRecord(r, state.Volumes)
	network := pickRecord(r, state.Networks)
	snapshot := pickRecord(r, state.Snapshots)
	image := pickRecord(r, state.Artifacts)
	volumeName := cmp.Or(volume.GetName(), absent)
	if volume.IsStaged() { // has no public name yet
		volumeName = absent
	}

	return chance.Pick[proto.Message](r,
		&blixardv1.GetNodeRequest{Name: node.Name},
		&blixardv1.GetVolumeRequest{Name: volumeName},
		&blixardv1.GetNetworkRequest{Name: cmp.Or(network.GetName(), absent)},
		&blixardv1.GetSnapshotRequest{Name: cmp.Or(snapshot.GetName(), absent)},
		&blixardv1.GetImageRequest{Name: cmp.Or(image.GetDigest(), absent)},
		&blixardv1.GetSecretRequest{Name: cmp.Or(pickRecord(r, slices.Values(state.Secrets())).GetName(), absent)},
		&blixardv1.GetAddressRequest{Address: "192.168.7.210"},
		&blixardv1.GetSettingsRequest{},
		&blixardv1.GetPinsRequest{},
		&blixardv1.ListNodesRequest{Labels: sometimes(r, labelsOf(node))},
		&blixardv1.ListVolumesRequest{Labels: volume.GetTags().GetLabels()},
		&blixardv1.ListNetworksRequest{Labels: network.GetTags().GetLabels()},
		&blixardv1.ListSnapshotsRequest{Labels: snapshot.GetTags().GetLabels(), Vm: sometimes(r, snapshot.GetVm())},
		&blixardv1.ListImagesRequest{Labels: image.GetTags().GetLabels()},
		&blixardv1.ListSecretsRequest{},
		&blixardv1.ListAddressesRequest{},
		&blixardv1.ListKernelsRequest{},
		&blixardv1.ListUsersRequest{},
		&blixardv1.ListTokensRequest{},

		// Of these, only the rights, the errors and the field stale are checked.
		chance.Pick[proto.Message](r,
			&blixardv1.GetClusterRequest{Brief: toss(r)},
			&blixardv1.GetRevisionRequest{},
			&blixardv1.GetLockRequest{Name: absent},
			&blixardv1.GetRestoreRequest{},
			&blixardv1.CheckFirewallsRequest{Node: node.Name},
			&blixardv1.PlanNodeDrainRequest{Names: []string{node.Name}}),
	)
}

func (t *apiTrial) drawReadOf(vm *logv1.VM) proto.Message {
	r := t.rand
	node := sometimes(r, vm.Placement.GetNode())
	labels := sometimes(r, vm.Tags.GetLabels())
	revision := r.Uint64N(t.state().Revision())
	condition := chance.Pick(r,
		blixardv1.VMCondition_VM_CONDITION_RUNNING, blixardv1.VMCondition_VM_CONDITION_STOPPED, blixardv1.VMCondition_VM_CONDITION_DELETED)

	list := &blixardv1.ListVMsRequest{Node: node, Labels: labels, Project: sometimes(r, vm.Project)}
	for _, nic := range vm.Spec.NetworkInterfaces() {
		for _, port := range nic.Ports {
			list.HostPort = sometimes(r, port.HostPort+r.Uint32N(2))
		}
	}

	return chance.Pick[proto.Message](r, list, list,
		&blixardv1.GetVMRequest{Name: vm.Name},
		&blixardv1.ExplainVMRequest{Name: vm.Name},
		&blixardv1.ListVMGenerationsRequest{Name: vm.Name},
		&blixardv1.WaitVMRequest{Name: vm.Name, Uid: sometimes(r, "1-1"), Condition: condition, Timeout: durationpb.New(0)},
		&blixardv1.ListEventsRequest{Vm: sometimes(r, vm.Name), VmUid: sometimes(r, vm.Uid), Node: node, AfterRevision: revision},
		&blixardv1.WatchRequest{
			Kinds:    []blixardv1.Kind{blixardv1.Kind_KIND_VM},
			Revision: chance.Pick(r, 0, revision, revision),
			Name:     sometimes(r, vm.Name),
			Node:     node,
			Labels:   labels,
		},
	)
}
