package client

import (
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// buildRequest returns the request of an operation. A command gets its condition and its request id.
func (c *client) buildRequest(op *Operation) core.Request {
	in := core.Request{Timeout: int64(world.AttemptTimeout)}
	switch op.Verb {
	case StaleGet:
		in.Stale = true
		in.VM = op.Name
		return in
	case Get:
		in.VM = op.Name
		return in
	case List, DownloadArchive:
		return in
	}
	cmd := c.buildCommand(op)
	if c.revision == 0 {
		c.readRevision()
	}
	revision := c.revision
	if user := c.userName(); c.random && c.pool.countAhead(user) < record.CurrentLimits().FutureRefusals {
		if _, ok := c.w.DrawFailpoint("RevisionAhead", c.w.Machines[0].Place(), c.w.Rates.RevisionAhead, 0, 0); ok {
			revision += 1 + c.rand.Uint64N(300)
			c.pool.ahead[user] = append(c.pool.ahead[user], revision)
		}
	}
	c.addCondition(op, cmd)
	c.addCredential(cmd)
	c.stampRequest(cmd, revision)
	in.Command = cmd
	op.Key = cmd.Principal + "\x00" + cmd.RequestId
	return in
}

// countAhead returns the number of a user's ids whose revision the log has not reached. The cluster keeps only so many
// of their refusals (docs/requests.md).
func (p *Pool) countAhead(user string) (n int) {
	for _, revision := range p.ahead[user] {
		if revision >= p.w.Newest.Index {
			n++
		}
	}
	return n
}

func (c *client) buildCommand(op *Operation) *logv1.Command {
	cmd := &logv1.Command{}
	switch op.Verb {
	case Create:
		cmd.Op = &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: op.Name, Spec: op.Spec}}
	case Delete:
		cmd.Op = &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: op.Name}}
	case Update:
		cmd.Op = &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: op.Name, Spec: op.Spec}}
	case Rollback:
		cmd.Op = &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: op.Name}}
	case Start, Stop, Restart:
		power := &logv1.PowerOp{Name: op.Name, Run: op.Verb != Stop, Restart: op.Verb == Restart}
		if vm := c.pool.known.vms[op.Name]; op.Verb == Start {
			power.NewDisks = c.missingDisks(vm)
		}
		cmd.Op = &logv1.Command_Power{Power: power}
	case PauseVM, ResumeVM:
		cmd.Op = &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: op.Name, Paused: op.Verb == PauseVM}}
	case MigrateVM:
		cmd.Op = &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: op.Name, TimeoutMs: 60_000}}
	case MigrateOffline:
		cmd.Op = &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: op.Name, Offline: true}}
	case CancelMigration:
		cmd.Op = &logv1.Command_CancelMigration{CancelMigration: &logv1.CancelMigrationOp{Name: op.Name}}
	case CreateSnapshot:
		cmd.Op = &logv1.Command_CreateSnapshot{CreateSnapshot: &logv1.CreateSnapshotOp{Name: SnapshotName(op.Name), Vm: op.Name}}
	case DeleteSnapshot:
		cmd.Op = &logv1.Command_DeleteSnapshot{DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: SnapshotName(op.Name)}}
	case UploadArchive:
		cmd = addCommand(op.archive, op.Name, op.host)
	case RestoreSnapshot:
		cmd.Op = &logv1.Command_RestoreSnapshot{RestoreSnapshot: &logv1.RestoreSnapshotOp{Name: SnapshotName(op.Name)}}
	case CloneVM:
		cmd.Op = &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{
			Name: SnapshotName(originOf(op.Name)), Vm: op.Name, Memory: op.Name == "vm5",
		}}
	case BeginSession, RenewSession, EndSession, SessionPause, SessionSnapshot, SessionVolume:
		cmd = op.sessionCommand()
	case Explore:
		cmd.Op = op.Command.Op
		cmd.Tags = op.Command.Tags
		cmd.IfUid = op.Command.IfUid
		cmd.IfRevision = op.Command.IfRevision
		cmd.IfSession = op.Command.IfSession
	case Access:
		cmd.Op = op.Command.Op
		cmd.Credential = op.Command.Credential
		cmd.Principal = op.Command.Principal
	case Announce:
		f := File(op.Name)
		cmd.Op = &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: f.Digest, Size: f.SizeBytes, NodeId: 1, DiskBytes: ImageMiB << 20}}
	case CreateNetwork:
		cmd.Op = &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{
			Name: op.Name, Spec: &logv1.NetworkSpec{Cidr: "10.0.0.0/16", Bridge: "br-lan"},
		}}
	case CreateVolume:
		name, mib := parseVolumeName(op.Name)
		cmd.Op = &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{
			Name: name, Spec: &logv1.VolumeSpec{SizeMib: mib}, Written: mib == importedMiB,
		}}
	case GrowVolume:
		name, mib := parseVolumeName(op.Name)
		cmd.Op = &logv1.Command_GrowVolume{GrowVolume: &logv1.GrowVolumeOp{Name: name, SizeMib: mib}}
	case DeleteVolume:
		cmd.Op = &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: op.Name}}
	default:
		return c.buildNodeCommand(op)
	}
	return cmd
}

// buildNodeCommand returns the command of an operation on a node, or on the whole cluster.
func (c *client) buildNodeCommand(op *Operation) *logv1.Command {
	cmd := &logv1.Command{}
	switch op.Verb {
	case Cordon, Uncordon:
		cmd.Op = &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: op.Name, Cordoned: op.Verb == Cordon}}
	case Promote, Demote:
		cmd.Op = &logv1.Command_SetVote{SetVote: &logv1.SetVoteOp{Name: op.Name, Vote: op.Verb == Promote}}
	case Drain:
		cmd.Op = &logv1.Command_Drain{Drain: op.Drain}
	case RemoveNode, RemoveLostNode:
		cmd.Op = &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{
			Name: op.Name, Lost: op.Verb == RemoveLostNode, Off: op.Off, Evict: op.Evict, NodeId: op.node,
		}}
	case ConfirmOff:
		cmd.Op = &logv1.Command_ConfirmOff{ConfirmOff: &logv1.ConfirmOffOp{Name: op.Name, Epoch: op.Epoch}}
	case SetSettings:
		cmd.Op = &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: op.Settings}}
	case Readmit:
		m := op.Machine
		cmd.Op = &logv1.Command_Readmit{Readmit: &logv1.ReadmitOp{NodeId: m.ID, Generation: m.Generation, Node: &logv1.AddNodeOp{
			Name: m.NodeName, Address: m.Address(), Server: m.Server, Host: m.Host, Level: m.Level, Key: m.Sender.Key,
		}}}
		if op.invitation != "" {
			cmd.Credential = &logv1.Credential{Key: m.Sender.Key, Token: op.invitation}
		}
	case AddNode:
		m := op.Machine
		if m == nil {
			m = c.w.ByName(op.Name)
		}
		cmd.Op = &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{
			Name: op.Name, Address: m.Address(), Server: m.Server, Host: m.Host, Level: m.Level, AnyName: op.anyName, Key: m.NewKey(),
			Routes: []string{m.LANAddress() + "/32"},
		}}
		if op.invitation != "" {
			cmd.Credential = &logv1.Credential{Key: cmd.GetAddNode().Key, Token: op.invitation}
		}
	}
	return cmd
}
