package client

import (
	"cmp"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client/public"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/frontend"
)

// buildRequest returns the request of an operation. A command gets its condition and its request id.
func (c *client) buildRequest(op *Operation) core.Request {
	request := core.Request{Timeout: int64(world.AttemptTimeout)}
	switch op.Verb {
	case StaleGet:
		request.Stale = true
		request.VM = op.Name
		return request
	case Get:
		request.VM = op.Name
		return request
	case List:
		return request
	}

	cmd := c.buildCommand(op)
	c.uploadFlake(op, cmd)
	revision := c.revisionForID()
	c.addCondition(op, cmd)
	c.addCredential(cmd)
	c.stampRequest(cmd, revision)

	request.Command = cmd
	op.Key = requestKey(cmd)
	return request
}

// uploadFlake gives a host the flake of a create or an update, if there is one, and names that host in a copy of the spec.
func (c *client) uploadFlake(op *Operation, cmd *logv1.Command) {
	if cmp.Or(cmd.GetCreateVm().GetSpec(), cmd.GetUpdateVm().GetSpec()).GetFlake().GetStorePath() == "" {
		return
	}

	cmd.Op = proto.CloneOf(cmd).Op
	spec := cmp.Or(cmd.GetCreateVm().GetSpec(), cmd.GetUpdateVm().GetSpec())
	c.w.UploadFlake(spec)
	if op.Spec != nil {
		op.Spec = spec
	}
	if op.Command != nil {
		op.Command.Op = cmd.Op
	}
}

// revisionForID returns the revision for a new request id. Random clients sometimes take one from the future.
func (c *client) revisionForID() uint64 {
	if c.revision == 0 {
		c.readRevision()
	}

	user := c.userName()
	if !c.random || c.pool.countAhead(user) >= record.CurrentLimits().FutureRefusals {
		return c.revision
	}
	_, isAhead := c.w.DrawFailpoint("RevisionAhead", c.w.Machines[0].Place(), c.w.Rates.RevisionAhead, 0, 0)
	if !isAhead {
		return c.revision
	}

	future := c.revision + 1 + c.rand.Uint64N(300)
	c.pool.ahead[user] = append(c.pool.ahead[user], future)
	return future
}

// countAhead returns the number of a user's ids whose revision the log has not reached. The cluster keeps only so many
// of their refusals (docs/spec/requests.md).
func (p *Pool) countAhead(user string) (n int) {
	for _, revision := range p.ahead[user] {
		if revision >= p.w.Newest.Index {
			n++
		}
	}
	return n
}

// buildCommand returns the command of an operation that is not a read.
func (c *client) buildCommand(op *Operation) *logv1.Command {
	switch op.Verb {
	case Explore:
		return &logv1.Command{
			Op:         op.Command.Op,
			Tags:       op.Command.Tags,
			Project:    op.Command.Project,
			IfUid:      op.Command.IfUid,
			IfRevision: op.Command.IfRevision,
			IfSession:  op.Command.IfSession,
			Session:    op.Command.Session,
		}
	case Access:
		return &logv1.Command{Op: op.Command.Op, Project: op.Command.Project, Credential: op.Command.Credential, Principal: op.Command.Principal}
	case BeginSession, RenewSession, EndSession, SessionSnapshot, SessionVolume:
		return op.sessionCommand()
	case AddNode:
		return c.addNodeCommand(op)
	case Readmit:
		return op.readmitCommand()
	}

	if message := c.vmMessage(op); message != nil {
		return commandOf(message)
	}
	if message := op.resourceMessage(); message != nil {
		return commandOf(message)
	}
	if message := op.clusterMessage(); message != nil {
		return commandOf(message)
	}
	return &logv1.Command{}
}

// vmMessage returns the message of an operation on a VM, or nil for any other.
func (c *client) vmMessage(op *Operation) proto.Message {
	switch op.Verb {
	case Create:
		return &logv1.CreateVMOp{Name: op.Name, Spec: op.Spec}
	case Delete:
		return &logv1.DeleteVMOp{Name: op.Name}
	case Update:
		return &logv1.UpdateVMOp{Name: op.Name, Spec: op.Spec}
	case Rollback:
		return &logv1.RollbackVMOp{Name: op.Name}
	case Start:
		return &logv1.PowerOp{Name: op.Name, Run: true, NewDisks: c.missingDisks(c.pool.known.vms[op.Name])}
	case Stop:
		return &logv1.PowerOp{Name: op.Name}
	case Restart:
		return &logv1.PowerOp{Name: op.Name, Run: true, Restart: true}
	case PauseVM, ResumeVM:
		return &logv1.PauseOp{Name: op.Name, Paused: op.Verb == PauseVM}
	case MigrateVM:
		return &logv1.MigrateVMOp{Name: op.Name, TimeoutMs: 60_000}
	case MigrateOffline:
		return &logv1.MigrateVMOp{Name: op.Name, Offline: true}
	case CancelMigration:
		return &logv1.CancelMigrationOp{Name: op.Name}
	}
	return nil
}

// resourceMessage returns the message of an operation on a snapshot, a file, a network or a volume, or nil for any other.
func (op *Operation) resourceMessage() proto.Message {
	switch op.Verb {
	case CreateSnapshot:
		return &logv1.CreateSnapshotOp{Name: SnapshotName(op.Name), Vm: op.Name}
	case DeleteSnapshot:
		return &logv1.DeleteSnapshotOp{Name: SnapshotName(op.Name)}
	case RestoreSnapshot:
		return &logv1.RestoreSnapshotOp{Name: SnapshotName(op.Name)}
	case CloneVM:
		return &logv1.CloneSnapshotOp{Name: SnapshotName(originOf(op.Name)), Vm: op.Name, Memory: op.Name == "vm5"}

	case Announce:
		file := File(op.Name)
		return &logv1.AnnounceArtifactOp{Digest: file.Digest, Size: file.SizeBytes, NodeId: 1, DiskBytes: ImageMiB << 20}
	case CreateNetwork:
		return &logv1.CreateNetworkOp{Name: op.Name, Spec: &logv1.NetworkSpec{Cidr: "10.0.0.0/16", Bridge: "br-lan"}}

	case CreateVolume:
		name, mib := parseVolumeName(op.Name)
		return &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: mib}, Written: mib == importedMiB}
	case GrowVolume:
		name, mib := parseVolumeName(op.Name)
		return &logv1.GrowVolumeOp{Name: name, SizeMib: mib}
	case DeleteVolume:
		return &logv1.DeleteVolumeOp{Name: op.Name}
	}
	return nil
}

// clusterMessage returns the message of an operation on a member or on the whole cluster, or nil for any other.
func (op *Operation) clusterMessage() proto.Message {
	switch op.Verb {
	case Cordon, Uncordon:
		return &logv1.CordonOp{Name: op.Name, Cordoned: op.Verb == Cordon}
	case Promote, Demote:
		return &logv1.SetVoterOp{Name: op.Name, Vote: op.Verb == Promote}
	case Drain:
		if op.Drain == nil { // a transcript has no options
			return &logv1.DrainOp{Name: op.Name}
		}
		return op.Drain
	case RemoveNode, RemoveLostNode:
		return &logv1.RemoveNodeOp{Name: op.Name, Lost: op.Verb == RemoveLostNode, Off: op.Off, Evict: op.Evict, NodeId: op.node}
	case ConfirmOff:
		return &logv1.ConfirmOffOp{Name: op.Name, Epoch: op.Epoch}
	case SetSettings:
		return &logv1.SetSettingsOp{Settings: op.Settings}
	}
	return nil
}

func (c *client) addNodeCommand(op *Operation) *logv1.Command {
	m := op.Machine
	if m == nil {
		m = c.w.ByName(op.Name)
	}
	if op.nodeKey == "" {
		op.nodeKey = m.NewKey()
	}

	node := &logv1.AddNodeOp{
		Name:              op.Name,
		Address:           m.Address(),
		Server:            m.Server,
		Host:              m.Host,
		MaxClusterVersion: m.MaxClusterVersion,
		AnyName:           op.anyName,
		Key:               op.nodeKey,
		Routes:            []string{m.LANAddress() + "/32"},
	}
	cmd := commandOf(node)
	if op.invitation != "" {
		cmd.Credential = &logv1.Credential{Key: node.Key, Token: op.invitation}
	}
	return cmd
}

func (op *Operation) readmitCommand() *logv1.Command {
	m := op.Machine
	node := &logv1.AddNodeOp{
		Name:              m.NodeName,
		Address:           m.Address(),
		Server:            m.Server,
		Host:              m.Host,
		MaxClusterVersion: m.MaxClusterVersion,
		Key:               m.Sender.Key,
	}
	cmd := commandOf(&logv1.ReadmitOp{NodeId: m.ID, Generation: m.Generation, Node: node})
	if op.invitation != "" {
		cmd.Credential = &logv1.Credential{Key: node.Key, Token: op.invitation}
	}
	return cmd
}

// NewOperation returns the operation for a message of Command.op, such as a DeleteVMOp.
func NewOperation(op proto.Message) *Operation {
	cmd := commandOf(op)
	return &Operation{Verb: Explore, Name: OpName(cmd), Command: cmd}
}

// commandOf returns the command with a message of Command.op.
func commandOf(op proto.Message) *logv1.Command {
	message := op.ProtoReflect()
	fields := opFields()
	for i := range fields.Len() {
		if field := fields.Get(i); field.Message() == message.Descriptor() {
			cmd := &logv1.Command{}
			cmd.ProtoReflect().Set(field, protoreflect.ValueOfMessage(message))
			return cmd
		}
	}
	panic(fmt.Sprintf("sim: a %T is not the operation of a command", op))
}

// opFields returns the fields of Command.op.
func opFields() protoreflect.FieldDescriptors {
	return (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
}

// beginCommand begins an operation without a verb of its own, as a step of a transcript.
func (c *client) beginCommand(cmd *logv1.Command) {
	name := OpName(cmd)
	world.Emit(c.w, CallBegun{Call: Call{Client: c.index, Verb: Explore, Name: name, Command: cmd}})
	c.beginOp(&Operation{Verb: Explore, Name: name, Command: cmd}, nil)
}

// publicCall returns the current request as a call of the public API. The result is nil for a request without a
// credential, and for one that no call expresses completely.
func (c *client) publicCall() *frontend.Call {
	if !c.workload.PublicAPI {
		return nil
	}

	if cmd := c.request.Command; cmd != nil {
		call, isComplete := public.CallFor(cmd)
		if !isComplete || cmd.Credential == nil {
			return nil
		}
		return call
	}

	credential := c.credential()
	switch {
	case credential == nil:
		return nil
	case c.request.VM == "":
		return &frontend.Call{Credential: credential, Request: &blixardv1.ListVMsRequest{}}
	}
	return &frontend.Call{Credential: credential, Request: &blixardv1.GetVMRequest{Name: c.request.VM, Stale: c.request.Stale}}
}
