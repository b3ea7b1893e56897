package sim

import (
	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (c *client) buildRequest(op *Operation) core.Request {
	in := core.Request{Timeout: int64(attemptTimeout)}
	cmd := &logv1.Command{}
	switch op.Verb {
	case StaleGet:
		in.Stale, in.VM = true, op.Name
		return in
	case Get:
		in.VM = op.Name
		return in
	case List, BackUp:
		return in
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
		if vm := c.pool.hearsay.vms[op.Name]; op.Verb == Start {
			power.NewDisks = missingDisks(vm)
		}
		cmd.Op = &logv1.Command_Power{Power: power}
	case PauseVM, ResumeVM:
		cmd.Op = &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: op.Name, Paused: op.Verb == PauseVM}}
	case MoveVM:
		cmd.Op = &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: op.Name, TimeoutMs: 60_000}}
	case LeaveVM:
		cmd.Op = &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: op.Name, Offline: true}}
	case StayVM:
		cmd.Op = &logv1.Command_CancelMigration{CancelMigration: &logv1.CancelMigrationOp{Name: op.Name}}
	case TakeSnapshot:
		cmd.Op = &logv1.Command_CreateSnapshot{CreateSnapshot: &logv1.CreateSnapshotOp{Name: snapshotName(op.Name), Vm: op.Name}}
	case DropSnapshot:
		cmd.Op = &logv1.Command_DeleteSnapshot{DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: snapshotName(op.Name)}}
	case BringBack:
		cmd = addCommand(op.archive, op.Name, op.host)
	case Revert:
		cmd.Op = &logv1.Command_RestoreSnapshot{RestoreSnapshot: &logv1.RestoreSnapshotOp{Name: snapshotName(op.Name)}}
	case CloneVM:
		cmd.Op = &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{
			Name: snapshotName(originOf(op.Name)), Vm: op.Name, Memory: op.Name == "vm5",
		}}
	case BeginSession, RenewSession, EndSession, PauseFor, SnapshotFor, VolumeFor:
		cmd = op.sessionCommand()
	case Explore:
		cmd.Op, cmd.Tags = op.command.Op, op.command.Tags
	case Access:
		cmd.Op, cmd.Credential = op.command.Op, op.command.Credential
	case Cordon, Uncordon:
		cmd.Op = &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: op.Name, Cordoned: op.Verb == Cordon}}
	case Drain:
		cmd.Op = &logv1.Command_Drain{Drain: op.drain}
	case Restore:
		cmd.Op = &logv1.Command_RestoreNode{RestoreNode: &logv1.RestoreNodeOp{Name: op.Name}}
	case RemoveMember, LoseMember:
		cmd.Op = &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: op.Name, Lost: op.Verb == LoseMember, Off: op.off, Evict: op.evict, NodeId: op.node}}
	case ConfirmOff:
		cmd.Op = &logv1.Command_ConfirmOff{ConfirmOff: &logv1.ConfirmOffOp{Name: op.Name, Epoch: op.epoch}}
	case ConfirmOldOff:
		cmd.Op = &logv1.Command_ConfirmOldOff{ConfirmOldOff: &logv1.ConfirmOldOffOp{NodeIds: op.silentHosts}}
	case SetSettings:
		cmd.Op = &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: op.Settings}}
	case Readmit:
		m := op.machine
		cmd.Op = &logv1.Command_Readmit{Readmit: &logv1.ReadmitOp{NodeId: m.id, Generation: c.w.generation - 1, Node: &logv1.AddNodeOp{
			Name: m.nodeName, Address: m.address(), Server: m.Server, Host: m.Host, Level: m.level,
		}}}
	case Announce:
		f := fileOf(op.Name)
		cmd.Op = &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: f.Digest, Size: f.Size, NodeId: 1, DiskBytes: imageMib << 20}}
	case AddNetwork:
		cmd.Op = &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{Name: op.Name, Spec: &logv1.NetworkSpec{Cidr: "10.0.0.0/16"}}}
	case AddVolume:
		name, mib := parseVolumeName(op.Name)
		cmd.Op = &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: mib}, Written: mib == importedMiB}}
	case GrowVolume:
		name, mib := parseVolumeName(op.Name)
		cmd.Op = &logv1.Command_GrowVolume{GrowVolume: &logv1.GrowVolumeOp{Name: name, SizeMib: mib}}
	case DropVolume:
		cmd.Op = &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: op.Name}}
	case AddMember:
		m := op.machine
		if m == nil {
			m = c.w.byName(op.Name)
		}
		cmd.Op = &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{
			Name: op.Name, Address: m.address(), Server: m.Server, Host: m.Host, Level: m.level, AnyName: op.anyName, Key: m.newKey(),
		}}
		if op.invitation != "" {
			cmd.Credential = &logv1.Credential{Key: cmd.GetAddNode().Key, Token: op.invitation}
		}
	}
	if c.revision == 0 {
		c.askRevision()
	}
	revision := c.revision
	if c.random {
		if _, ok := c.w.drawMishap("RevisionAhead", c.w.machines[0].asPlace(), c.w.mix.RevisionAhead, 0, 0); ok {
			revision += 1 + c.rand.Uint64N(300)
			c.pool.ahead[c.userName()] = true
		}
	}
	c.addCondition(op, cmd)
	c.stampRequest(cmd, revision)
	in.Command = cmd
	op.key = cmd.Principal + "\x00" + cmd.RequestId
	return in
}
